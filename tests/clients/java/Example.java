import java.util.concurrent.locks.LockSupport;
import java.util.stream.Stream;

/** Runs the examples of docs/develop/client-settings.md, which tests/manual turns into subclasses, and prints their progress. */
abstract class Example {
    private static final long PUBLISH_INTERVAL_NS = 20_000_000;

    private final String protocol;
    /** Endless. An example asks for the next order only when the previous one is acknowledged. */
    final Iterable<String> orders = () -> Stream.iterate(0, this::next).map(String::valueOf).iterator();

    Example(String protocol) {
        this.protocol = protocol;
    }

    abstract void run() throws Exception;

    void process(byte[] order) {
        System.out.println(protocol + " processed " + new String(order));
    }

    private int next(int previous) {
        System.out.println(protocol + " acknowledged " + previous);
        LockSupport.parkNanos(PUBLISH_INTERVAL_NS);
        return previous + 1;
    }

    public static void main(String[] classes) {
        for (String name : classes) {
            new Thread(() -> {
                try {
                    ((Example) Class.forName(name).getDeclaredConstructor().newInstance()).run();
                } catch (Throwable error) {
                    error.printStackTrace();
                    System.exit(1);
                }
            }).start();
        }
    }
}
