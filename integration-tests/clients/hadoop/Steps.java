import java.io.IOException;
import java.util.Collections;
import java.util.concurrent.Callable;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.function.BooleanSupplier;

/** Numbered steps, shared among threads: the loop of {@link ManyFiles} and {@link Operations}. */
final class Steps {
  interface Step {
    void run(int number) throws IOException;
  }

  /** Makes the steps from 0 on, {@code most} at most, while {@code goesOn} and none failed; gives how many they were. */
  static int run(int threads, int most, BooleanSupplier goesOn, Step step) throws Exception {
    AtomicInteger next = new AtomicInteger(), failures = new AtomicInteger();
    Callable<Void> work = () -> {
      try {
        for (int n; failures.get() == 0 && goesOn.getAsBoolean() && (n = next.getAndIncrement()) < most; ) {
          step.run(n);
        }
        return null;
      } catch (IOException | RuntimeException failure) {
        failures.incrementAndGet();
        throw failure;
      }
    };
    ExecutorService pool = Executors.newCachedThreadPool();
    try {
      for (Future<Void> done : pool.invokeAll(Collections.nCopies(Math.min(threads, most), work))) {
        done.get();
      }
    } finally {
      pool.shutdown();
    }
    return Math.min(next.get(), most);
  }

  static void check(boolean holds, String what) throws IOException {
    if (!holds) {
      throw new IOException(what + " is not as it should be");
    }
  }
}
