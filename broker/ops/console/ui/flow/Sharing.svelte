<script lang="ts">
  import { api } from "../api/client";
  import type { Sharing, SharingEntry } from "../api/data";
  import Card from "../components/Card.svelte";
  import Table from "../components/Table.svelte";
  import { badge, code, type Column, link } from "../lib/cells";
  import { count } from "../lib/format";
  import { exampleSubject } from "../lib/protocols";
  import { Resource } from "../lib/resource.svelte";
  import { KINDS } from "./kinds";

  const sharing = new Resource<Sharing>(() => api("flow/sharing"));
  const columns: Column<SharingEntry>[] = [
    { label: "Subject", cell: ({ subject }) => link("flow", subject, { name: exampleSubject(subject) }) },
    { label: "Kind", cell: (entry) => [KINDS[entry.kind].label, entry.is_private && badge("private")] },
    {
      label: "Other account",
      cell: (entry) => entry.accounts?.map((name) => badge(name)) ?? (entry.is_private && badge("hidden")),
    },
    { label: "Subject there, or after mapping", cell: (entry) => entry.targets.map(code) },
    {
      label: "State",
      cell: ({ inactive }) => (inactive ? [badge("inactive", "warning"), inactive] : badge("active", "good")),
    },
  ];
</script>

{#if sharing.data?.items.length}
  <Card title="Mappings, exports and imports">
    <Table rows={sharing.data.items} {columns} />
    {#if sharing.data.omitted}<footer><small>{count(sharing.data.omitted)} more are not shown.</small></footer>{/if}
  </Card>
{/if}
