package school;

import io.quipu.client.Event;
import java.time.Instant;
import java.util.HashMap;
import java.util.HashSet;
import java.util.Map;
import java.util.Set;
import school.SchoolEvent.Booked;
import school.SchoolEvent.Opened;
import school.SchoolEvent.Paid;
import school.SchoolEvent.Released;

/** What the rules of a course depend on. The seats are null until it opens. */
record Course(Integer seats, Set<String> students, Map<String, Instant> unpaid) {
  Course() {
    this(null, new HashSet<>(), new HashMap<>());
  }

  Course evolve(Event event) {
    switch (event.data()) {
      case Opened opened -> {
        return new Course(opened.seats(), students, unpaid);
      }
      case Booked(String student, Instant due) -> {
        students.add(student);
        unpaid.put(student, due);
      }
      case Paid(String student) -> unpaid.remove(student);
      case Released(String student) -> {
        students.remove(student);
        unpaid.remove(student);
      }
      case null, default -> {}
    }
    return this;
  }

  Course copy() {
    return new Course(seats, new HashSet<>(students), new HashMap<>(unpaid));
  }
}
