import java.io.IOException;
import java.io.UncheckedIOException;
import java.nio.file.Files;
import java.nio.file.Path;
import org.testcontainers.images.builder.Transferable;

/** Runs the container of docs/develop/application-tests.md as a process, with the current directory as its /tmp. */
class ProcessContainer extends MainstemContainer {
    @Override
    public String getHost() {
        return "127.0.0.1";
    }

    @Override
    public Integer getMappedPort(int port) {
        return Integer.getInteger("mapped." + port);
    }

    @Override
    public void copyFileToContainer(Transferable content, String path) {
        try {
            Files.write(Path.of(local(path)), content.getBytes());
        } catch (IOException error) {
            throw new UncheckedIOException(error);
        }
    }

    private static String local(String text) {
        return text.replace("/tmp/", "./");
    }

    public static void main(String[] arguments) throws Exception {
        var container = new ProcessContainer();
        String[] command = container.getCommandParts();
        var process = new ProcessBuilder("sh", command[0], local(command[1])).inheritIO().start();
        container.containerIsStarting(null);
        System.exit(process.waitFor());
    }
}
