// Runs Kafka's command-line tools in one JVM, for tools.py. Each line of input has a class and its
// arguments, separated by tabs. Each line of output has the exit code, stdout and stderr in base64.

import java.io.*;
import java.lang.reflect.InvocationTargetException;
import java.util.*;
import org.apache.kafka.common.utils.internals.Exit;

public class ToolShell {
    // This is an Error, so that the tools do not catch it.
    static class Exited extends Error {}

    static Integer exitCode;

    static int run(String[] words) throws Exception {
        exitCode = null;
        try {
            Object arguments = Arrays.copyOfRange(words, 1, words.length);
            Class.forName(words[0]).getMethod("main", String[].class).invoke(null, arguments);
        } catch (InvocationTargetException error) {
            if (exitCode == null) {
                error.getCause().printStackTrace();
                return 1;
            }
        }
        return exitCode == null ? 0 : exitCode;
    }

    static String encoded(ByteArrayOutputStream text) {
        return Base64.getEncoder().encodeToString(text.toByteArray());
    }

    public static void main(String[] args) throws Exception {
        Exit.setExitProcedure((code, message) -> {
            if (exitCode == null) exitCode = code;
            throw new Exited();
        });
        var commands = new BufferedReader(new InputStreamReader(System.in));
        var results = System.out;
        ByteArrayOutputStream out = new ByteArrayOutputStream(), err = new ByteArrayOutputStream();
        System.setIn(InputStream.nullInputStream());
        System.setOut(new PrintStream(out, true));
        System.setErr(new PrintStream(err, true));
        for (String line; (line = commands.readLine()) != null; out.reset(), err.reset()) {
            results.println(run(line.split("\t", -1)) + "," + encoded(out) + "," + encoded(err));
        }
        System.exit(0);
    }
}
