package quorate;

import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.TimeUnit;

/** Runs checks and prints what came of them. ../../../../../table.py has the rules. */
final class Checks {
  /** Seconds for what must happen at some time. A busy machine needs long. */
  static final long PATIENCE = 60;

  private Checks() {}

  interface Check {
    void run() throws Exception;
  }

  static void check(String name, Check check) {
    try {
      check.run();
      System.out.println("ok " + name);
    } catch (Exception | AssertionError error) {
      System.out.println("FAILED " + name + ": " + oneLine(error));
    }
  }

  /** Prints what every server must answer alike. */
  static void saw(String step, Object answer) {
    System.out.println("saw " + step + ": " + oneLine(answer));
  }

  static <T> T wait(CompletableFuture<T> answer) throws Exception {
    try {
      return answer.get(PATIENCE, TimeUnit.SECONDS);
    } catch (ExecutionException error) {
      throw error.getCause() instanceof Exception cause ? cause : error;
    }
  }

  /** Waits for an answer and prints it. */
  static <T> T saw(String step, CompletableFuture<T> answer) throws Exception {
    T found = wait(answer);
    saw(step, (Object) found);
    return found;
  }

  /** Prints the error that this must end with. */
  static void refused(String step, Callable<CompletableFuture<?>> run) throws Exception {
    try {
      wait(run.call());
    } catch (Exception error) {
      saw(step, error);
      return;
    }
    throw new AssertionError(step + " was accepted");
  }

  static void same(Object wanted, Object found) {
    if (!wanted.equals(found)) {
      throw new AssertionError(found + ", expected " + wanted);
    }
  }

  private static String oneLine(Object text) {
    return String.valueOf(text).replaceAll("\\s+", " ");
  }
}
