import com.fasterxml.jackson.databind.ObjectMapper;
import io.debezium.engine.ChangeEvent;
import io.debezium.engine.DebeziumEngine;
import io.debezium.engine.format.Json;
import java.io.FileOutputStream;
import java.io.FileDescriptor;
import java.io.PrintStream;
import java.nio.charset.StandardCharsets;
import java.util.LinkedHashMap;
import java.util.Map;
import java.util.Properties;

/** Runs Debezium with the settings NAME=VALUE, and prints each record as a line of JSON until its input ends. */
public class Capture {
    static final ObjectMapper JSON = new ObjectMapper();
    static final PrintStream OUT =
            new PrintStream(new FileOutputStream(FileDescriptor.out), true, StandardCharsets.UTF_8);

    public static void main(String[] settings) throws Exception {
        Properties properties = new Properties();
        for (String setting : settings) {
            String[] parts = setting.split("=", 2);
            properties.setProperty(parts[0], parts[1]);
        }
        var engine = DebeziumEngine.create(Json.class, Json.class, Json.class)
                .using(properties)
                .notifying(Capture::print)
                .using((success, message, error) -> {
                    if (error != null) {
                        error.printStackTrace();
                    }
                    Runtime.getRuntime().halt(success ? 0 : 1);
                })
                .build();
        new Thread(engine).start();
        System.in.readAllBytes();
        Runtime.getRuntime().halt(0);
    }

    static void print(ChangeEvent<String, String> event) {
        Map<String, Object> headers = new LinkedHashMap<>();
        event.headers().forEach(header -> headers.put(header.getKey(), header.getValue()));
        Object[] line = {event.destination(), event.key(), event.value(), headers};
        OUT.println(JSON.valueToTree(line).toString());
    }
}
