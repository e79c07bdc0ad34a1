import jakarta.jms.*;
import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.net.URI;
import java.util.*;
import org.apache.qpid.jms.JmsConnectionFactory;

/** Checks Qpid JMS against a broker. The arguments are a URL and a part; see the README of the clients. */
public class Jms {
  static final long TIMEOUT_MS = 30_000;
  /** Qpid JMS's acknowledgement mode for single messages, and the property that chooses their outcomes. */
  static final int INDIVIDUAL_ACKNOWLEDGE = 101;
  static final String OUTCOME = "JMS_AMQP_ACK_TYPE";
  static final int REJECTED = 2;
  static final int RELEASED = 3;
  static final int MODIFIED_FAILED = 4;

  static URI url;

  interface Check {
    void run(JMSContext context) throws Exception;
  }

  static JMSContext connect(int mode, String options) {
    String[] login = url.getUserInfo().split(":");
    String address = "amqp://" + url.getHost() + ":" + url.getPort() + options;
    return new JmsConnectionFactory(login[0], login[1], address).createContext(mode);
  }

  static JMSContext connectAs(String clientId) {
    return connect(JMSContext.AUTO_ACKNOWLEDGE, "?jms.clientID=" + clientId);
  }

  static String uniqueName() {
    return "jms." + UUID.randomUUID();
  }

  static void expectEqual(Object actual, Object expected) {
    if (!Objects.deepEquals(actual, expected)) throw new AssertionError(actual + ", not " + expected);
  }

  static void expectError(Class<? extends Exception> type, String text, Check action) {
    try {
      action.run(null);
    } catch (Exception error) {
      if (type.isInstance(error) && error.getMessage().contains(text)) return;
      throw new AssertionError("not " + type.getSimpleName() + " with '" + text + "': " + error, error);
    }
    throw new AssertionError("was not refused with '" + text + "'");
  }

  static Message receive(JMSConsumer consumer, String body) throws JMSException {
    Message message = consumer.receive(TIMEOUT_MS);
    expectEqual(message == null ? null : message.getBody(String.class), body);
    return message;
  }

  /** Receives exactly these messages. `receiveNoWait` drains the link, so the broker confirms that it has no more. */
  static void receiveAll(JMSConsumer consumer, String... bodies) throws JMSException {
    for (String body : bodies) receive(consumer, body);
    expectEqual(consumer.receiveNoWait(), null);
  }

  static void send(JMSContext context, Destination destination, String... bodies) {
    for (String body : bodies) context.createProducer().setProperty("body", body).send(destination, body);
  }

  static void queues(JMSContext context) throws JMSException {
    var queue = context.createQueue(uniqueName());
    String[] bodies = java.util.stream.IntStream.range(0, 300).mapToObj(Integer::toString).toArray(String[]::new);
    send(context, queue, bodies);
    var consumer = context.createConsumer(queue);
    receiveAll(consumer, bodies);

    var properties = Map.of("flag", true, "small", (byte) -1, "count", 7, "large", 1L << 40, "ratio", 0.5, "text", "é");
    var producer = context.createProducer().setJMSCorrelationID("c-1").setJMSType("order").setJMSReplyTo(queue);
    properties.forEach(producer::setProperty);
    producer.send(queue, Map.of("key", 1)).send(queue, new byte[] {0, -1}).send(queue, context.createMessage());
    Message message = consumer.receive(TIMEOUT_MS);
    expectEqual(message.getBody(Map.class), Map.of("key", 1));
    expectEqual(
        List.of(message.getJMSCorrelationID(), message.getJMSType(), message.getJMSReplyTo()),
        List.of("c-1", "order", queue));
    for (var entry : properties.entrySet()) expectEqual(message.getObjectProperty(entry.getKey()), entry.getValue());
    expectEqual(consumer.receiveBody(byte[].class, TIMEOUT_MS), new byte[] {0, -1});
    receive(consumer, null).getJMSMessageID().length();
  }

  static void settle(Message message, int outcome, int deliveryCount) throws JMSException {
    expectEqual(message.getIntProperty("JMSXDeliveryCount"), deliveryCount);
    message.setIntProperty(OUTCOME, outcome);
    message.acknowledge();
  }

  static void outcomes(JMSContext context) throws JMSException {
    var queue = context.createQueue(uniqueName());
    send(context, queue, "a");
    try (var other = connect(INDIVIDUAL_ACKNOWLEDGE, "")) {
      var consumer = other.createConsumer(queue);
      settle(receive(consumer, "a"), RELEASED, 1);
      settle(receive(consumer, "a"), MODIFIED_FAILED, 1);
      settle(receive(consumer, "a"), REJECTED, 2);
    }
    // After a close, a message that the application has seen counts as redelivered, and one that was only prefetched does not.
    for (int mode : new int[] {JMSContext.CLIENT_ACKNOWLEDGE, JMSContext.SESSION_TRANSACTED}) {
      send(context, queue, "seen", "prefetched");
      try (var other = connect(mode, "")) {
        receive(other.createConsumer(queue), "seen");
      }
      try (var consumer = context.createConsumer(queue)) {
        var redelivered = new HashMap<String, Boolean>();
        for (int count = 0; count < 2; count++) {
          Message message = consumer.receive(TIMEOUT_MS);
          redelivered.put(message.getBody(String.class), message.getJMSRedelivered());
        }
        expectEqual(redelivered, Map.of("seen", true, "prefetched", false));
        receiveAll(consumer);
      }
    }
  }

  static void largeMessage(JMSContext context) {
    var queue = context.createQueue(uniqueName());
    byte[] body = new byte[600_000];
    new Random(1).nextBytes(body);
    context.createProducer().send(queue, body);
    expectEqual(context.createConsumer(queue).receiveBody(byte[].class, TIMEOUT_MS), body);
  }

  static void refusals(JMSContext context) throws JMSException {
    var missing = context.createQueue("/queues/" + uniqueName());
    var queue = context.createQueue(uniqueName());
    var topic = context.createTopic(uniqueName());
    expectError(InvalidDestinationRuntimeException.class, "no queue", unused -> context.createConsumer(missing));
    expectError(JMSRuntimeException.class, "no queue", unused -> send(context, missing, "a"));
    send(context, queue, "kept");
    expectError(JMSException.class, "browsers", unused -> context.createBrowser(queue).getEnumeration());
    expectError(JMSRuntimeException.class, "noLocal", unused -> context.createConsumer(topic, null, true));
    receiveAll(context.createConsumer(queue), "kept");
  }

  static void replies(JMSContext context) throws JMSException {
    var requests = context.createQueue(uniqueName());
    try (var server = connect(JMSContext.AUTO_ACKNOWLEDGE, "")) {
      var serverConsumer = server.createConsumer(requests);
      for (Destination inbox : List.of(context.createTemporaryQueue(), context.createTemporaryTopic())) {
        var consumer = context.createConsumer(inbox);
        context.createProducer().setJMSReplyTo(inbox).send(requests, "ping");
        send(server, receive(serverConsumer, "ping").getJMSReplyTo(), "pong");
        receiveAll(consumer, "pong");
        consumer.close();
        if (inbox instanceof TemporaryQueue temporary) temporary.delete();
      }
    }
  }

  static void topics(JMSContext context) throws JMSException {
    String name = uniqueName();
    var topic = context.createTopic(name + ".eu");
    send(context, topic, "before");
    var consumers = List.of(context.createConsumer(topic), context.createConsumer(context.createTopic(name + ".*")));
    send(context, topic, "a", "b");
    for (var consumer : consumers) receiveAll(consumer, "a", "b");
  }

  static void durableSubscriptions(JMSContext context) throws JMSException {
    var topic = context.createTopic(uniqueName());
    String clientId = uniqueName();
    try (var subscriber = connectAs(clientId)) {
      subscriber.createDurableConsumer(topic, "audit");
      expectError(InvalidClientIDRuntimeException.class, "container ID", unused -> connectAs(clientId).start());
    }
    send(context, topic, "a", "b");
    try (var subscriber = connectAs(clientId); var consumer = subscriber.createDurableConsumer(topic, "audit")) {
      receiveAll(consumer, "a", "b");
    }
    send(context, topic, "c");
    try (var subscriber = connectAs(clientId)) {
      // Another selector starts the subscription anew.
      try (var consumer = subscriber.createDurableConsumer(topic, "audit", "body <> 'd'", false)) {
        send(context, topic, "d", "e");
        receiveAll(consumer, "e");
      }
      subscriber.unsubscribe("audit");
      expectError(InvalidDestinationRuntimeException.class, "", unused -> subscriber.unsubscribe("audit"));
    }
  }

  static void sharedSubscriptions(JMSContext context) throws JMSException {
    var topic = context.createTopic(uniqueName());
    String name = uniqueName();
    String noPrefetch = "?jms.prefetchPolicy.all=0";
    try (var first = connect(JMSContext.AUTO_ACKNOWLEDGE, noPrefetch);
        var second = connect(JMSContext.AUTO_ACKNOWLEDGE, noPrefetch)) {
      var consumers = List.of(first.createSharedConsumer(topic, name), second.createSharedConsumer(topic, name));
      first.createSharedDurableConsumer(topic, name).close();
      send(context, topic, "a", "b");
      receive(consumers.get(0), "a");
      receiveAll(consumers.get(1), "b");
      try (var durable = second.createSharedDurableConsumer(topic, name)) {
        receiveAll(durable, "a", "b");
        expectError(JMSRuntimeException.class, "has a consumer", unused -> first.unsubscribe(name));
      }
      first.unsubscribe(name);
    }
  }

  static void selectors(JMSContext context) throws JMSException {
    var queue = context.createQueue(uniqueName());
    var topic = context.createTopic(uniqueName());
    String selector = "amount > 10 AND region IN ('eu', 'us') AND JMSType = 'order'";
    var subscriber = context.createConsumer(topic, selector);
    for (Destination destination : List.of(queue, topic)) {
      var producer = context.createProducer().setJMSType("order").setProperty("region", "eu");
      producer.setProperty("amount", 5).send(destination, "small");
      producer.setProperty("amount", "50").send(destination, "text");
      producer.setProperty("amount", 50).send(destination, "large");
    }
    receiveAll(subscriber, "large");
    receiveAll(context.createConsumer(queue, selector), "large");
    receiveAll(context.createConsumer(queue), "small", "text");
  }

  static void transactions(JMSContext context) throws JMSException {
    var input = context.createQueue(uniqueName());
    var output = context.createQueue(uniqueName());
    var results = context.createConsumer(output);
    send(context, input, "a");
    try (var worker = connect(JMSContext.SESSION_TRANSACTED, "")) {
      var consumer = worker.createConsumer(input);
      receive(consumer, "a");
      send(worker, output, "discarded");
      worker.rollback();
      expectEqual(receive(consumer, "a").getIntProperty("JMSXDeliveryCount"), 2);
      send(worker, output, "done");
      receiveAll(results);
      worker.commit();
      send(worker, output, "never committed");
    }
    receiveAll(results, "done");
    receiveAll(context.createConsumer(input));
  }

  static void deliveryDelay(JMSContext context) throws JMSException {
    for (Destination destination : List.of(context.createQueue(uniqueName()), context.createTopic(uniqueName()))) {
      var consumer = context.createConsumer(destination);
      context.createProducer().setDeliveryDelay(3_600_000).send(destination, "in an hour");
      context.createProducer().setDeliveryDelay(1_000).send(destination, "soon");
      expectEqual(receive(consumer, "soon").getJMSDestination(), destination);
      receiveAll(consumer);
    }
  }

  static void priorities(JMSContext context) throws JMSException {
    var queue = context.createQueue(uniqueName());
    for (int priority : new int[] {0, 4, 9, 5}) context.createProducer().setPriority(priority).send(queue, "" + priority);
    receiveAll(context.createConsumer(queue), "9", "5", "4", "0");
  }

  static void failover(JMSContext context) throws Exception {
    var queue = context.createQueue("/queues/failover");
    var consumer = context.createConsumer(queue);
    var missing = new HashSet<String>();
    for (int number = 0; number < 400; number++) {
      if (number == 200) {
        System.out.println("half");
        new BufferedReader(new InputStreamReader(System.in)).readLine();
      }
      for (int attempt = 1; !missing.contains("" + number); attempt++) {
        try {
          send(context, queue, "" + number);
          missing.add("" + number);
        } catch (JMSRuntimeException error) {
          if (attempt == 20) throw error;
        }
      }
    }
    while (!missing.isEmpty()) missing.remove(consumer.receive(TIMEOUT_MS).getBody(String.class));
  }

  public static void main(String[] arguments) {
    url = URI.create(arguments[0]);
    var checks = new LinkedHashMap<String, Check>();
    if (arguments[1].equals("failover")) {
      checks.put("failover", Jms::failover);
    } else {
      checks.put("queues", Jms::queues);
      checks.put("outcomes", Jms::outcomes);
      checks.put("large_message", Jms::largeMessage);
      checks.put("refusals", Jms::refusals);
      checks.put("replies", Jms::replies);
      checks.put("topics", Jms::topics);
      checks.put("durable_subscriptions", Jms::durableSubscriptions);
      checks.put("shared_subscriptions", Jms::sharedSubscriptions);
      checks.put("selectors", Jms::selectors);
      checks.put("transactions", Jms::transactions);
      checks.put("delivery_delay", Jms::deliveryDelay);
      checks.put("priorities", Jms::priorities);
    }
    var passed = new ArrayList<String>();
    var failed = new LinkedHashMap<String, String>();
    checks.forEach((name, check) -> {
      try (var context = connect(JMSContext.AUTO_ACKNOWLEDGE, "")) {
        check.run(context);
        passed.add(name);
      } catch (Exception | AssertionError error) {
        error.printStackTrace();
        failed.put(name, error.toString());
      }
    });
    System.out.println(new com.google.gson.Gson().toJson(Map.of("client", "Qpid JMS", "passed", passed, "failed", failed)));
    System.exit(failed.isEmpty() ? 0 : 1);
  }
}
