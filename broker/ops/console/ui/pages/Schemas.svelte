<script lang="ts">
  import type { Schema } from "../api/data";
  import Heading from "../components/Heading.svelte";
  import List from "../components/List.svelte";
  import RegisterSchema from "../editing/RegisterSchema.svelte";
  import { badge, link, type Column } from "../lib/cells";

  const columns: Column<Schema>[] = [
    { label: "Subject", cell: (row) => link("schema", row.subject) },
    { label: "Format", cell: (row) => badge(row.format, "accent") },
    { label: "Compatibility", cell: (row) => badge(row.compatibility) },
    { label: "Latest version", numeric: true, cell: (row) => row.version },
    { label: "Schema ID", numeric: true, cell: (row) => String(row.id) },
  ];
</script>

<Heading title="Schemas" about="Avro, Protobuf and JSON schemas in the registry."><RegisterSchema /></Heading>
<List
  path="schemas"
  icon="schema"
  {columns}
  key={(row) => row.subject}
  hint="Register a schema here, or through the Confluent-compatible registry API. The message browser then decodes the records that use it."
/>
