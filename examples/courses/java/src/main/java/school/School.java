package school;

import io.quipu.client.Client;
import io.quipu.client.Event;
import io.quipu.client.Repository;
import java.math.BigDecimal;
import java.time.Instant;
import java.util.List;
import java.util.Map;
import org.springframework.stereotype.Service;
import school.SchoolEvent.Booked;
import school.SchoolEvent.Enrolled;
import school.SchoolEvent.Opened;
import school.SchoolEvent.Paid;
import school.SchoolEvent.Released;
import school.SchoolEvent.Withdrawn;

/** The commands that change courses and students. */
@Service
class School {
  private static final int COURSES_MAX = 2;

  private final Client client;
  private final Repository<Course> courses;
  private final Repository<Integer> students;

  static class Refused extends RuntimeException {
    Refused(String reason) {
      super(reason);
    }
  }

  School(Client client) {
    this.client = client;
    courses =
        new Repository<>(client, "courses", Course::new, Course::evolve)
            .withCache(1000, Course::copy);
    students = new Repository<>(client, "students", () -> 0, School::countCourses);
  }

  void createTopics() {
    for (String topic : List.of("courses", "students")) {
      client.createTopic(topic, 6, Map.of("keys", "indexed"));
    }
    client.createTopic("overdue");
  }

  void open(String name, int seats, BigDecimal price) {
    courses.execute(
        name,
        course -> {
          if (course.seats() != null) {
            throw new Refused(name + " is open already");
          }
          return List.of(new Opened(seats, price));
        });
  }

  void pay(String name, String student) {
    courses.execute(
        name,
        course -> {
          if (!course.unpaid().containsKey(student)) {
            throw new Refused(student + " owes nothing for " + name);
          }
          return List.of(new Paid(student));
        });
  }

  void book(String name, String student, Instant due) {
    client.decide(decision -> {
      Course course = decision.load(courses, name);
      if (course.students().contains(student)) {
        return;
      }
      if (course.seats() == null || course.students().size() >= course.seats()) {
        throw new Refused(name + " has no free seat");
      }
      if (decision.load(students, student) >= COURSES_MAX) {
        throw new Refused(student + " has " + COURSES_MAX + " courses");
      }
      decision.append(courses, name, new Booked(student, due));
      decision.append(students, student, new Enrolled(name));
    });
  }

  void release(String name, String student, Instant due) {
    client.decide(decision -> {
      // The student may have paid meanwhile, or booked again with another due time.
      if (due.equals(decision.load(courses, name).unpaid().get(student))) {
        decision.append(courses, name, new Released(student));
        decision.append(students, student, new Withdrawn(name));
      }
    });
  }

  private static int countCourses(int count, Event event) {
    return switch (event.data()) {
      case Enrolled _ -> count + 1;
      case Withdrawn _ -> count - 1;
      case null, default -> count;
    };
  }
}
