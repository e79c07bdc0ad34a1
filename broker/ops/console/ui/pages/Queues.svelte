<script lang="ts">
  import Create from "../actions/Create.svelte";
  import Field from "../components/Field.svelte";
  import Heading from "../components/Heading.svelte";
  import Pairs from "../components/Pairs.svelte";
  import type { Form } from "../lib/form";
  import QueueList from "../lists/QueueList.svelte";

  const ARGUMENTS = [
    "x-dead-letter-exchange",
    "x-dead-letter-routing-key",
    "x-delivery-limit",
    "x-max-length",
    "x-max-priority",
    "x-message-ttl",
    "x-overflow",
  ];

  const body = (form: Form) => ({ arguments: { "x-queue-type": form.text("type"), ...form.arguments("arguments") } });
</script>

<Heading title="Queues" about="Work queues for AMQP, STOMP and HTTP clients.">
  <Create noun="queue" {body}>
    <Field name="type" label="Type" options={{ "": "Classic", quorum: "Quorum", stream: "Stream" }} />
    <Pairs name="arguments" noun="argument" suggestions={ARGUMENTS} />
  </Create>
</Heading>
<QueueList />
