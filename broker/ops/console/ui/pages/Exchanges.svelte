<script lang="ts">
  import Create from "../actions/Create.svelte";
  import type { Exchange } from "../api/objects";
  import Field from "../components/Field.svelte";
  import Heading from "../components/Heading.svelte";
  import List from "../components/List.svelte";
  import Pairs from "../components/Pairs.svelte";
  import { flags, link, settings, type Column } from "../lib/cells";
  import type { Form } from "../lib/form";

  const columns: Column<Exchange>[] = [
    { label: "Name", sort: "name", cell: (row) => link("exchange", row.name) },
    { label: "Type", sort: "type", cell: (row) => row.type },
    {
      label: "Features",
      cell: (row) => flags({ durable: row.durable, internal: row.internal, "auto-delete": row.auto_delete }),
    },
    { label: "Arguments", cell: (row) => settings(row.arguments) },
  ];

  const body = (form: Form) => ({ type: form.text("type"), arguments: form.arguments("arguments") });
</script>

<Heading title="Exchanges" about="AMQP routing. amq.topic is shared with the other protocols.">
  <Create noun="exchange" {body}>
    <Field
      name="type"
      label="Type"
      options={["direct", "topic", "fanout", "headers", "x-consistent-hash", "x-delayed-message"]}
    />
    <Pairs name="arguments" noun="argument" suggestions={["alternate-exchange", "x-delayed-type"]} />
  </Create>
</Heading>
<List
  path="exchanges"
  icon="exchange"
  {columns}
  key={(row) => row.name}
  hint="Create an exchange to route messages to queues by key or by headers."
/>
