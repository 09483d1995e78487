package school;

import io.quipu.client.Client;
import io.quipu.client.EventTypes;
import java.math.BigDecimal;
import java.time.Instant;
import org.springframework.boot.CommandLineRunner;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.context.annotation.Bean;

/** The command {@code school}. */
@SpringBootApplication
class Main {
  private static final String USAGE =
      """
      school init | serve | show | rebuild
      school open COURSE SEATS PRICE | book COURSE STUDENT SECONDS | pay COURSE STUDENT\
      """;

  static void main(String[] words) {
    SpringApplication.run(Main.class, words);
  }

  @Bean
  Client client() {
    return Client.builder().types(EventTypes.of(SchoolEvent.class)).build();
  }

  @Bean
  CommandLineRunner command(School school, ReadModel model, Workers workers) {
    return words -> {
      try {
        switch (words.length == 0 ? "" : words[0] + "/" + (words.length - 1)) {
          case "init/0" -> school.createTopics();
          case "serve/0" -> workers.serve();
          case "open/3" ->
              school.open(words[1], Integer.parseInt(words[2]), new BigDecimal(words[3]));
          case "book/3" ->
              school.book(words[1], words[2], Instant.now().plusSeconds(Long.parseLong(words[3])));
          case "pay/2" -> school.pay(words[1], words[2]);
          case "rebuild/0" -> model.projection.rebuild();
          case "show/0" -> {
            model.projection.await();
            model.rows().forEach(System.out::println);
          }
          default -> System.err.println(USAGE);
        }
      } catch (School.Refused refusal) {
        System.out.println("refused: " + refusal.getMessage());
      }
    };
  }
}
