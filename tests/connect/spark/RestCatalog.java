import jakarta.servlet.Filter;
import jakarta.servlet.http.HttpServletRequest;
import java.io.File;
import java.net.InetSocketAddress;
import java.util.Map;
import java.util.concurrent.locks.LockSupport;
import org.apache.hadoop.conf.Configuration;
import org.apache.iceberg.jdbc.JdbcCatalog;
import org.apache.iceberg.rest.RESTCatalogAdapter;
import org.apache.iceberg.rest.RESTCatalogServlet;
import org.eclipse.jetty.ee10.servlet.ServletContextHandler;
import org.eclipse.jetty.ee10.servlet.ServletHolder;
import org.eclipse.jetty.server.Server;

/**
 * Serves Iceberg's REST catalog. The arguments are a port, a SQLite file and a warehouse. Iceberg's own launcher of
 * this servlet listens on all addresses.
 *
 * <p>If the working directory has the file "hold", the next commit renames it to "held", and waits until that is gone.
 */
public class RestCatalog {
  public static void main(String[] arguments) throws Exception {
    var catalog = new JdbcCatalog();
    catalog.setConf(new Configuration());
    var database = "jdbc:sqlite:" + arguments[1] + "?busy_timeout=60000";
    catalog.initialize("rest", Map.of("uri", database, "warehouse", arguments[2], "clients", "1"));
    var context = new ServletContextHandler();
    context.addServlet(new ServletHolder(new RESTCatalogServlet(new RESTCatalogAdapter(catalog))), "/*");
    Filter gate = (request, response, chain) -> {
      var http = (HttpServletRequest) request;
      var held = new File("held");
      if (http.getMethod().equals("POST") && !http.getRequestURI().endsWith("/metrics") && new File("hold").renameTo(held)) {
        while (held.exists()) {
          LockSupport.parkNanos(10_000_000);
        }
      }
      chain.doFilter(request, response);
    };
    context.addFilter(gate, "/*", null);
    var server = new Server(new InetSocketAddress("127.0.0.1", Integer.parseInt(arguments[0])));
    server.setHandler(context);
    server.start();
    server.join();
  }
}
