<script lang="ts">
  import Create from "../actions/Create.svelte";
  import type { Stream } from "../api/objects";
  import DurationField from "../components/DurationField.svelte";
  import Field from "../components/Field.svelte";
  import Filter from "../components/Filter.svelte";
  import Heading from "../components/Heading.svelte";
  import List from "../components/List.svelte";
  import { badge, code, link, replicas, type Column } from "../lib/cells";
  import type { Form } from "../lib/form";
  import { bytes } from "../lib/format";
  import { route } from "../lib/route.svelte";
  import { readSubjects, SUBJECTS_HINT } from "../lib/subjects";

  const columns: Column<Stream>[] = [
    { label: "Name", sort: "name", cell: (row) => link("stream", row.name) },
    { label: "Subjects", cell: (row) => [row.subjects.map(code), row.sources.map((name) => badge(`from ${name}`))] },
    { label: "Messages", sort: "messages", numeric: true, cell: (row) => row.stats?.messages },
    { label: "Size", sort: "bytes", numeric: true, cell: (row) => bytes(row.stats?.bytes) },
    { label: "In", rate: (row) => row.stats?.last_sequence },
    { label: "Consumers", numeric: true, cell: (row) => row.stats?.consumers },
    { label: "Replicas", cell: (row) => replicas(row.stats) },
  ];

  const body = (form: Form) => ({
    subjects: readSubjects(form.text("subjects")),
    storage: form.text("storage"),
    retention: form.text("retention"),
    replicas: form.number("replicas"),
    max_messages: form.text("max_messages"),
    max_bytes: form.text("max_bytes"),
    max_age_seconds: form.number("max_age"),
  });
</script>

<Heading title="Streams" about="JetStream logs that capture subjects from any protocol.">
  <Create noun="stream" {body}>
    <Field name="subjects" label="Subjects" placeholder="orders.>" hint={SUBJECTS_HINT} />
    <div class="fields">
      <Field name="storage" label="Storage" options={{ file: "File", memory: "Memory" }} />
      <Field
        name="retention"
        label="Retention"
        options={{ limits: "Limits", interest: "Interest", workqueue: "Work queue" }}
      />
      <Field name="replicas" label="Replicas" placeholder="Default" integer />
      <Field name="max_messages" label="Max messages" placeholder="Unlimited" integer />
      <Field name="max_bytes" label="Max bytes" placeholder="Unlimited" integer />
      <DurationField name="max_age" label="Max age (seconds)" unit="s" placeholder="Unlimited" />
    </div>
  </Create>
</Heading>
<List
  path="streams"
  icon="stream"
  {columns}
  key={(row) => row.name}
  filter={{ internal: route.params.internal }}
  hint="Create a stream to store the messages of some subjects and replay them later."
>
  {#snippet tools()}<Filter
      param="internal"
      label="Internal streams"
      options={{ "": "Hide internal", true: "Show internal" }}
    />{/snippet}
</List>
