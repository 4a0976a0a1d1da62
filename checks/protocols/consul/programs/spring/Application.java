// A Spring Cloud Consul application that shows its configuration and the instances that it discovers.
package shop;

import java.util.List;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.cloud.client.discovery.DiscoveryClient;
import org.springframework.core.env.Environment;
import org.springframework.web.bind.annotation.GetMapping;
import org.springframework.web.bind.annotation.RestController;

@SpringBootApplication
@RestController
public class Application {
    private final DiscoveryClient discovery;
    private final Environment environment;

    Application(DiscoveryClient discovery, Environment environment) {
        this.discovery = discovery;
        this.environment = environment;
    }

    @GetMapping("/greeting")
    List<String> greeting() {
        return List.of(environment.getRequiredProperty("greeting"));
    }

    @GetMapping("/instances")
    List<String> instances() {
        return discovery.getInstances("web").stream().map(instance -> instance.getHost() + ":" + instance.getPort()).toList();
    }

    public static void main(String[] arguments) {
        SpringApplication.run(Application.class, arguments);
    }
}
