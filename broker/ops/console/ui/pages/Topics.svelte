<script lang="ts">
  import Create from "../actions/Create.svelte";
  import type { Topic } from "../api/objects";
  import Field from "../components/Field.svelte";
  import Heading from "../components/Heading.svelte";
  import List from "../components/List.svelte";
  import Pairs from "../components/Pairs.svelte";
  import { code, link, type Column } from "../lib/cells";
  import { type Form, settingValue } from "../lib/form";
  import { bytes } from "../lib/format";

  const SETTINGS = ["cleanup.policy", "retention.ms", "retention.bytes", "mainstem.from", "mainstem.to"];

  const columns: Column<Topic>[] = [
    { label: "Name", sort: "name", cell: (row) => link("topic", row.name) },
    { label: "Captures", cell: (row) => code(row.settings["mainstem.from"]) },
    { label: "Forwards to", cell: (row) => code(row.settings["mainstem.to"]) },
    { label: "Partitions", numeric: true, cell: (row) => row.partitions },
    { label: "Replicas", numeric: true, cell: (row) => row.replicas },
    { label: "Messages", sort: "messages", numeric: true, cell: (row) => row.messages },
    { label: "Size", sort: "bytes", numeric: true, cell: (row) => bytes(row.bytes) },
    { label: "In", rate: (row) => row.produced },
  ];

  const body = (form: Form) => ({
    partitions: form.number("partitions"),
    replicas: form.number("replicas"),
    settings: Object.fromEntries(form.pairs("settings").map(([name, value]) => [name, settingValue(name, value)])),
  });
</script>

<Heading title="Topics" about="Partitioned logs for Kafka clients.">
  <Create noun="topic" {body}>
    <div class="fields">
      <Field name="partitions" label="Partitions" placeholder="Default" integer /><Field
        name="replicas"
        label="Replicas"
        placeholder="Default"
        integer
      />
    </div>
    <Pairs name="settings" noun="setting" suggestions={SETTINGS} />
  </Create>
</Heading>
<List
  path="topics"
  icon="topic"
  {columns}
  key={(row) => row.name}
  hint="Create a topic here or from a Kafka client. With the setting mainstem.from, it also captures messages of other protocols."
/>
