package school;

import io.quipu.client.EventType;
import java.math.BigDecimal;
import java.time.Instant;

/** What can happen in a school. */
sealed interface SchoolEvent {
  @EventType("course.opened")
  record Opened(int seats, BigDecimal price) implements SchoolEvent {}

  @EventType("seat.booked")
  record Booked(String student, Instant due) implements SchoolEvent {}

  @EventType("seat.paid")
  record Paid(String student) implements SchoolEvent {}

  @EventType("seat.released")
  record Released(String student) implements SchoolEvent {}

  @EventType("student.enrolled")
  record Enrolled(String course) implements SchoolEvent {}

  @EventType("student.withdrawn")
  record Withdrawn(String course) implements SchoolEvent {}

  @EventType("payment.overdue")
  record Overdue(String course, String student, Instant due) implements SchoolEvent {}
}
