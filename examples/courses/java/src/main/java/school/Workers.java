package school;

import io.quipu.client.Client;
import io.quipu.client.Handler;
import io.quipu.client.Subscription;
import java.time.Instant;
import java.util.List;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletionService;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.ExecutorCompletionService;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.TimeUnit;
import org.springframework.beans.factory.DisposableBean;
import org.springframework.stereotype.Component;
import school.SchoolEvent.Overdue;

/** Runs the projection and the handler, until one fails or the application ends. */
@Component
class Workers implements DisposableBean {
  private final ExecutorService threads = Executors.newVirtualThreadPerTaskExecutor();
  private final List<Callable<Void>> work;

  Workers(Client client, School school, ReadModel model) {
    Handler release =
        event -> {
          if (event.data() instanceof Overdue(String course, String student, Instant due)) {
            school.release(course, student, due);
          }
        };
    work =
        List.of(
            () -> {
              model.projection.run(threads::isShutdown);
              return null;
            },
            () -> {
              client.process(Subscription.of("overdue", "release"), threads::isShutdown, release);
              return null;
            });
  }

  void serve() throws InterruptedException, ExecutionException {
    CompletionService<Void> running = new ExecutorCompletionService<>(threads);
    work.forEach(running::submit);
    running.take().get();
  }

  /** Lets the handler commit, and leave its group. */
  @Override
  public void destroy() throws InterruptedException {
    threads.shutdown();
    threads.awaitTermination(30, TimeUnit.SECONDS);
  }
}
