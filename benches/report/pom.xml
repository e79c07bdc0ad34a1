<project xmlns="http://maven.apache.org/POM/4.0.0">
  <!-- RabbitMQ's load tool; `make bench-report` copies it into the cache. -->
  <modelVersion>4.0.0</modelVersion>
  <groupId>mainstem</groupId>
  <artifactId>perf-test</artifactId>
  <version>1</version>
  <dependencies>
    <dependency>
      <groupId>com.rabbitmq</groupId>
      <artifactId>perf-test</artifactId>
      <version>2.22.1</version>
    </dependency>
  </dependencies>
</project>
