<script lang="ts">
  import Create from "../actions/Create.svelte";
  import type { Bucket } from "../api/objects";
  import DurationField from "../components/DurationField.svelte";
  import Field from "../components/Field.svelte";
  import Heading from "../components/Heading.svelte";
  import List from "../components/List.svelte";
  import { badge, link, replicas, type Column } from "../lib/cells";
  import type { Form } from "../lib/form";
  import { bytes } from "../lib/format";

  const KINDS = { kv: "Key-value", object: "Object store" };
  let kind = $state("kv");

  const columns: Column<Bucket>[] = [
    { label: "Name", sort: "name", cell: ({ name, kind }) => link("bucket", name, { name, kind }) },
    { label: "Kind", cell: (row) => badge(KINDS[row.kind]) },
    { label: "Keys", numeric: true, cell: (row) => row.kind === "kv" && row.stats?.subjects },
    { label: "Entries", sort: "messages", numeric: true, cell: (row) => row.stats?.messages },
    { label: "Size", sort: "bytes", numeric: true, cell: (row) => bytes(row.stats?.bytes) },
    { label: "Writes", rate: (row) => row.stats?.last_sequence },
    { label: "Replicas", cell: (row) => replicas(row.stats) },
  ];

  const body = (form: Form) => ({
    kind,
    history: form.number("history"),
    ttl_seconds: form.number("ttl"),
    replicas: form.number("replicas"),
    max_bytes: form.text("max_bytes"),
  });
</script>

<Heading title="Buckets" about="JetStream key-value and object stores.">
  <Create noun="bucket" {body}>
    <div class="fields">
      <Field name="kind" label="Kind" options={KINDS} bind:value={kind} />
      {#if kind === "kv"}<Field name="history" label="Values per key" placeholder="1" integer />{/if}
      <Field name="replicas" label="Replicas" placeholder="Default" integer />
      <DurationField name="ttl" label="TTL (seconds)" unit="s" placeholder="Unlimited" />
      <Field name="max_bytes" label="Max bytes" placeholder="Unlimited" integer />
    </div>
  </Create>
</Heading>
<List
  path="buckets"
  icon="bucket"
  {columns}
  key={(row) => row.stream}
  hint="Create a bucket to keep configuration, state or files that clients can read and watch."
/>
