<script lang="ts">
  import { api } from "../api/client";
  import type { AuditEntry } from "../api/cluster";
  import Empty from "../components/Empty.svelte";
  import Heading from "../components/Heading.svelte";
  import Loaded from "../components/Loaded.svelte";
  import Missing from "../components/Missing.svelte";
  import Search from "../components/Search.svelte";
  import Table from "../components/Table.svelte";
  import { badge, code, type Column } from "../lib/cells";
  import { time } from "../lib/format";
  import { Resource } from "../lib/resource.svelte";
  import { route, setParams } from "../lib/route.svelte";

  const TONES = { ok: "good", refused: "warning", failed: "critical", unknown: "muted" } as const;
  const { search, before } = $derived(route.params);
  const resource = new Resource<{ items: AuditEntry[]; next: string | null; missing: string[] }>(
    () => api("audit", { q: search, before, limit: 50 }),
    () => 5000,
  );

  const columns: Column<AuditEntry>[] = [
    { label: "Time", cell: (row) => time(row.time) },
    { label: "User", cell: (row) => row.user },
    { label: "Account", cell: (row) => row.account },
    { label: "Action", cell: (row) => code(row.action) },
    { label: "Target", cell: (row) => row.target },
    { label: "Outcome", cell: (row) => ({ ...badge(row.outcome, TONES[row.outcome]), title: row.error ?? undefined }) },
    { label: "From", cell: (row) => [row.via, code(row.address)] },
  ];
</script>

<Heading title="Audit log" about="Who changed what, and which changes were refused." />
<section class="card">
  <header class="row">
    <Search label="Search the log" value={search} onsearch={(search) => setParams({ search, before: undefined })} />
  </header>
  <Loaded {resource}>
    {#snippet content({ items, next, missing })}
      <Missing nodes={missing} />
      {#if items.length}<Table rows={items} {columns} />{:else}<Empty
          icon="audit"
          title="No entries"
          hint="Changes through the console and the admin API are recorded here."
        />{/if}
      <footer class="row">
        <small class="grow">Newest first</small>
        <button disabled={!before} onclick={() => setParams({ before: undefined })}>Newest</button>
        <button disabled={!next} onclick={() => setParams({ before: next ?? undefined })}>Older</button>
      </footer>
    {/snippet}
  </Loaded>
</section>
