// Checks a broker with RabbitMQ's AMQP 1.0 client: `RabbitAmqp10.java URL PART`. See ../README.md.

import static com.rabbitmq.client.amqp.ConsumerBuilder.StreamOffsetSpecification.FIRST;
import static com.rabbitmq.client.amqp.ConsumerBuilder.StreamOffsetSpecification.NEXT;
import static com.rabbitmq.client.amqp.Management.QueueType.CLASSIC;
import static com.rabbitmq.client.amqp.Management.QueueType.QUORUM;
import static com.rabbitmq.client.amqp.Management.QueueType.STREAM;
import static com.rabbitmq.client.amqp.Publisher.Status.ACCEPTED;
import static com.rabbitmq.client.amqp.Publisher.Status.RELEASED;
import static java.util.concurrent.TimeUnit.SECONDS;

import com.google.gson.Gson;
import com.rabbitmq.client.amqp.*;
import com.rabbitmq.client.amqp.AmqpException.AmqpEntityDoesNotExistException;
import com.rabbitmq.client.amqp.impl.AmqpEnvironmentBuilder;
import java.net.URI;
import java.time.Instant;
import java.util.*;
import java.util.concurrent.*;

public class RabbitAmqp10 {
    static final int TIMEOUT_S = 30;
    static String url;
    static Connection connection;

    interface Check {
        void run() throws Exception;
    }

    record Delivery(Consumer.Context context, Message message) {}

    /** A consumer whose deliveries are taken one at a time. */
    static class Inbox {
        final BlockingQueue<Delivery> deliveries = new LinkedBlockingQueue<>();
        final Consumer consumer;

        Inbox(ConsumerBuilder builder) {
            consumer = builder.messageHandler((context, message) -> deliveries.add(new Delivery(context, message))).build();
        }

        Inbox(String queue) {
            this(connection.consumerBuilder().queue(queue));
        }

        Delivery take() throws Exception {
            return Objects.requireNonNull(deliveries.poll(TIMEOUT_S, SECONDS), "no message arrived");
        }

        Delivery receive(String body) throws Exception {
            var got = take();
            expect(new String(got.message.body()), body);
            return got;
        }

        Message accept(String body) throws Exception {
            var got = receive(body);
            got.context.accept();
            return got.message;
        }
    }

    static void expect(Object got, Object wanted) {
        if (!Objects.deepEquals(got, wanted)) {
            throw new AssertionError(got + ", not " + wanted);
        }
    }

    static void expectRefusal(Class<? extends AmqpException> type, String text, Runnable action) {
        try {
            action.run();
        } catch (AmqpException error) {
            if (type.isInstance(error) && error.getMessage().contains(text)) {
                return;
            }
            throw error;
        }
        throw new AssertionError("was not refused with " + text);
    }

    static String uniqueName() {
        return "rabbit-java." + UUID.randomUUID();
    }

    static String declare(Management.QueueType type) {
        return connection.management().queue(uniqueName()).type(type).declare().name();
    }

    static Publisher publisher(String queue) {
        return connection.publisherBuilder().queue(queue).build();
    }

    static Publisher.Status send(Publisher publisher, Message message) throws Exception {
        var outcome = new CompletableFuture<Publisher.Status>();
        publisher.publish(message, context -> outcome.complete(context.status()));
        return outcome.get(TIMEOUT_S, SECONDS);
    }

    static void deliver(Publisher publisher, String body) throws Exception {
        expect(send(publisher, publisher.message(body.getBytes())), ACCEPTED);
    }

    static List<Object> properties(Message message) {
        var typed = new TreeMap<String, Object>();
        message.forEachProperty(typed::put);
        return List.of(message.messageId(), new String(message.userId()), message.to(), message.subject(), message.replyTo(),
                message.correlationId(), message.contentType(), message.contentEncoding(), message.absoluteExpiryTime(),
                message.creationTime(), message.groupId(), message.groupSequence(), message.replyToGroupId(), typed);
    }

    static void queues() throws Exception {
        var queue = declare(QUORUM);
        var publisher = publisher(queue);
        var first = publisher.message("0".getBytes())
                .messageId(UUID.randomUUID()).userId(URI.create(url).getUserInfo().split(":")[0].getBytes())
                .to("/queues/" + queue).subject("subject").replyTo("/queues/replies").correlationId(42)
                .contentType("text/plain").contentEncoding("identity")
                .absoluteExpiryTime(4_000_000_000_500L).creationTime(1_700_000_000_250L)
                .groupId("group").groupSequence(7).replyToGroupId("reply group")
                .property("text", "\u00e9").property("flag", true).property("byte", (byte) -1).property("long", 2L)
                .property("float", 1.5f).property("uuid", UUID.randomUUID())
                .propertyUnsigned("uint", 3).propertySymbol("symbol", "s");
        expect(send(publisher, first), ACCEPTED);
        for (int number = 1; number < 300; number++) {
            deliver(publisher, "" + number);
        }
        var inbox = new Inbox(queue);
        expect(properties(inbox.accept("0")), properties(first));
        for (int number = 1; number < 300; number++) {
            inbox.accept("" + number);
        }
    }

    static void outcomes() throws Exception {
        var queue = declare(QUORUM);
        var publisher = publisher(queue);
        var inbox = new Inbox(queue);
        deliver(publisher, "returned");
        inbox.receive("returned").context.requeue();
        var got = inbox.receive("returned");
        expect(List.of(got.message.deliveryCount(), got.message.firstAcquirer()), List.of(0L, false));
        got.context.requeue(Map.of("x-opt-reason", "busy"), true);
        got = inbox.receive("returned");
        expect(got.message.deliveryCount(), 1L);
        expect(got.message.annotation("x-opt-reason"), "busy");
        got.context.discard();
        deliver(publisher, "unsettled");
        inbox.receive("unsettled");
        inbox.consumer.close();
        inbox = new Inbox(queue);
        inbox.accept("unsettled");
        deliver(publisher, "marker");
        inbox.accept("marker");
    }

    static void largeMessage() throws Exception {
        var queue = declare(QUORUM);
        var publisher = publisher(queue);
        var body = new byte[600_000];
        new Random().nextBytes(body);
        expect(send(publisher, publisher.message(body)), ACCEPTED);
        expect(new Inbox(queue).take().message.body(), body);
    }

    static void refusals() throws Exception {
        expectRefusal(AmqpEntityDoesNotExistException.class, "amqp:not-found", () -> publisher(uniqueName()));
        expectRefusal(AmqpEntityDoesNotExistException.class, "amqp:not-found", () -> new Inbox(uniqueName()));
        var publisher = connection.publisherBuilder().exchange("amq.direct").key(uniqueName()).build();
        expect(send(publisher, publisher.message()), RELEASED);
    }

    static void replies() throws Exception {
        var queue = declare(QUORUM);
        connection.responderBuilder().requestQueue(queue)
                .handler((context, request) -> context.message(request.replyTo().getBytes()).subject("" + context.isRequesterAlive(request)))
                .build();
        var requester = connection.requesterBuilder().requestAddress().queue(queue).requester().build();
        var reply = requester.publish(requester.message()).get(TIMEOUT_S, SECONDS);
        expect(new String(reply.body()).startsWith("/queues/amq.rabbitmq.reply-to."), true);
        expect(reply.subject(), "true");
    }

    static void expectCounts(String queue, long messages, int consumers) {
        var info = connection.management().queueInfo(queue);
        expect(List.of(info.messageCount(), info.consumerCount()), List.of(messages, consumers));
    }

    static void management() throws Exception {
        var manager = connection.management();
        String classic = uniqueName(), quorum = uniqueName(), exchange = uniqueName(), exclusive = uniqueName();
        for (int round = 0; round < 2; round++) {
            expect(manager.queue(classic).type(CLASSIC).declare().type(), CLASSIC);
            expect(manager.queue(quorum).type(QUORUM).deadLetterExchange(exchange).declare().type(), QUORUM);
            expect(manager.queue(exclusive).exclusive(true).declare().exclusive(), true);
            manager.exchange(exchange).type(Management.ExchangeType.HEADERS).declare();
        }
        expectRefusal(AmqpException.class, "409", () -> manager.queue(classic).type(CLASSIC).maxLength(1).declare());

        var publisher = connection.publisherBuilder().exchange(exchange).build();
        manager.binding().sourceExchange(exchange).destinationQueue(classic).key("k").argument("colour", "red").bind();
        expect(send(publisher, publisher.message().property("colour", "red")), ACCEPTED);
        expect(send(publisher, publisher.message().property("colour", "blue")), RELEASED);
        manager.unbind().sourceExchange(exchange).destinationQueue(classic).key("k").argument("colour", "red").unbind();
        expect(send(publisher, publisher.message().property("colour", "red")), RELEASED);
        manager.binding().sourceExchange(exchange).destinationQueue(classic).key("k").bind();
        deliver(publisher, "purged");
        expectCounts(classic, 2, 0);
        expect(manager.queuePurge(classic).messageCount(), 2L);

        deliver(publisher(quorum), "dead");
        new Inbox(quorum).receive("dead").context.discard();
        var dead = new Inbox(classic);
        var deaths = (Map<?, ?>[]) dead.accept("dead").annotation("x-opt-deaths");
        var death = new HashMap<String, String>();
        deaths[0].forEach((key, value) -> death.put("" + key, "" + value));
        expect(List.of(deaths.length, death.get("queue"), death.get("reason"), death.get("count")), List.of(1, quorum, "rejected", "1"));
        expectCounts(classic, 0, 1);
        dead.consumer.close();

        manager.unbind().sourceExchange(exchange).destinationQueue(classic).key("k").unbind();
        expect(send(publisher, publisher.message()), RELEASED);
        manager.exchangeDelete(exchange);
        expectRefusal(AmqpEntityDoesNotExistException.class, "", () -> connection.publisherBuilder().exchange(exchange).build());
        manager.queueDelete(classic);
        expectRefusal(AmqpEntityDoesNotExistException.class, "", () -> manager.queueInfo(classic));
    }

    static void read(ConsumerBuilder.StreamOptions options, long... offsets) throws Exception {
        var inbox = new Inbox(options.builder());
        for (long offset : offsets) {
            expect(inbox.accept("" + offset).annotation("x-stream-offset"), offset);
        }
        inbox.consumer.close();
    }

    static void streams() throws Exception {
        var stream = declare(STREAM);
        var publisher = publisher(stream);
        for (int number = 0; number < 6; number++) {
            var message = publisher.message(("" + number).getBytes()).subject("s" + number % 3)
                    .property("n", number).property("low", number < 2)
                    .annotation("x-stream-filter-value", number % 2 == 1 ? "odd" : "even");
            expect(send(publisher, message), ACCEPTED);
        }
        Callable<ConsumerBuilder.StreamOptions> options = () -> connection.consumerBuilder().queue(stream).stream();
        read(options.call().offset(FIRST), 0, 1, 2, 3, 4, 5);
        read(options.call().offset(4), 4, 5);
        read(options.call().offset(FIRST).filterValues("odd"), 1, 3, 5);
        read(options.call().offset(FIRST).filter().subject("s2").stream(), 2, 5);
        read(options.call().offset(FIRST).filter().property("low", false).stream(), 2, 3, 4, 5);
        read(options.call().offset(FIRST).filter().sql("n > 0 AND properties.subject <> 's2'").stream(), 1, 3, 4);
        var inbox = new Inbox(options.call().offset(NEXT).builder());
        deliver(publisher, "6");
        inbox.accept("6");
    }

    static void failover() throws Exception {
        var received = ConcurrentHashMap.<Long>newKeySet();
        var missing = new CountDownLatch(400);
        connection.consumerBuilder().queue("failover").messageHandler((context, message) -> {
            context.accept();
            if (received.add(message.messageIdAsLong())) {
                missing.countDown();
            }
        }).build();
        var publisher = publisher("failover");
        for (int number = 0; number < 400; number++) {
            if (number == 200) {
                System.out.println("half");
                new Scanner(System.in).nextLine();
            }
            var deadline = Instant.now().plusSeconds(TIMEOUT_S);
            while (send(publisher, publisher.message().messageId(number).durable(true)) != ACCEPTED) {
                if (Instant.now().isAfter(deadline)) {
                    throw new AssertionError(number + " is never accepted");
                }
            }
        }
        missing.await(TIMEOUT_S, SECONDS);
        expect(received.size(), 400);
    }

    public static void main(String[] arguments) {
        url = arguments[0];
        var checks = new LinkedHashMap<String, Check>();
        if (arguments[1].equals("failover")) {
            checks.put("failover", RabbitAmqp10::failover);
        } else {
            checks.put("queues", RabbitAmqp10::queues);
            checks.put("outcomes", RabbitAmqp10::outcomes);
            checks.put("large_message", RabbitAmqp10::largeMessage);
            checks.put("refusals", RabbitAmqp10::refusals);
            checks.put("replies", RabbitAmqp10::replies);
            checks.put("management", RabbitAmqp10::management);
            checks.put("streams", RabbitAmqp10::streams);
        }
        var environment = new AmqpEnvironmentBuilder().build();
        var passed = new ArrayList<String>();
        var failed = new LinkedHashMap<String, String>();
        checks.forEach((name, check) -> {
            try (var opened = environment.connectionBuilder().uri(url).recovery().activated(false).connectionBuilder().build()) {
                connection = opened;
                check.run();
                passed.add(name);
            } catch (Exception | AssertionError error) {
                error.printStackTrace();
                failed.put(name, error.toString());
            }
        });
        System.out.println(new Gson().toJson(Map.of("client", "RabbitMQ AMQP 1.0 Java client", "passed", passed, "failed", failed)));
        System.exit(failed.isEmpty() ? 0 : 1);
    }
}
