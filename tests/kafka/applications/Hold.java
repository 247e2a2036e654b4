import java.nio.file.Files;
import java.nio.file.Path;
import java.util.concurrent.locks.LockSupport;

/** Lets a test stop an application in the middle of a transaction. */
class Hold {
    /** Blocks while the working directory has a file named after this input message. */
    static void after(Object number) {
        while (Files.exists(Path.of("hold-" + number))) LockSupport.parkNanos(20_000_000);
    }
}
