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
    if (event.data() instanceof Opened opened) {
      return new Course(opened.seats(), students, unpaid);
    } else if (event.data() instanceof Booked booked) {
      students.add(booked.student());
      unpaid.put(booked.student(), booked.due());
    } else if (event.data() instanceof Paid paid) {
      unpaid.remove(paid.student());
    } else if (event.data() instanceof Released released) {
      students.remove(released.student());
      unpaid.remove(released.student());
    }
    return this;
  }

  Course copy() {
    return new Course(seats, new HashSet<>(students), new HashMap<>(unpaid));
  }
}
