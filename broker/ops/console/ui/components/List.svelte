<!-- @component A live table that the broker searches, sorts and pages. Its state is kept in the URL. -->
<script lang="ts" generics="T">
  import type { Snippet } from "svelte";
  import { api } from "../api/client";
  import type { Page } from "../api/objects";
  import type { Column } from "../lib/cells";
  import { downloadCsv } from "../lib/download";
  import { type Count, count } from "../lib/format";
  import type { Params } from "../lib/query";
  import { Resource } from "../lib/resource.svelte";
  import { route, setParams } from "../lib/route.svelte";
  import Empty from "./Empty.svelte";
  import type { IconName } from "./icons";
  import Loaded from "./Loaded.svelte";
  import Missing from "./Missing.svelte";
  import Search from "./Search.svelte";
  import Table from "./Table.svelte";
  import Warnings from "./Warnings.svelte";

  interface Props {
    path: string;
    noun?: string;
    icon: IconName;
    /** How to get the first item. */
    hint: string;
    columns: Column<T>[];
    key: (row: T) => string;
    filter?: Params;
    tools?: Snippet;
    actions?: Snippet<[T]>;
  }
  const { path, noun = path, icon, hint, columns, key, filter, tools, actions }: Props = $props();

  const limit = 50;
  const { search, sort } = $derived(route.params);
  const offset = $derived(Number(route.params.offset) || 0);
  const list = new Resource<Page<T>>(() => api(path, { ...filter, search, sort, offset, limit }));
  // While an item moves between nodes, both may report it.
  const rows = $derived([...new Map(list.data?.items.map((row) => [key(row), row])).values()]);

  const turnTo = (offset: number) => setParams({ offset: offset > 0 ? String(offset) : undefined });

  function rate(row: T, counter: (row: T) => Count) {
    const id = key(row);
    return list.rate((page) => {
      const found = page.items.find((item) => key(item) === id);
      return found ? counter(found) : null;
    });
  }

  $effect(() => {
    if (list.data && offset && offset >= list.data.total) turnTo(0);
  });
</script>

<section class="card">
  <header class="row">
    <Search
      label="Search {noun}"
      value={search}
      onsearch={(text) => setParams({ search: text || undefined, offset: undefined })}
    />
    <span class="grow"></span>
    {@render tools?.()}
  </header>
  <Loaded resource={list}>
    {#snippet content({ items, total, missing, warnings })}
      <Missing nodes={missing} />
      <Warnings {warnings} />
      {#if rows.length}
        <Table
          {rows}
          {columns}
          {key}
          {sort}
          {rate}
          {actions}
          onsort={(sort) => setParams({ sort, offset: undefined })}
        />
        <footer class="row">
          <small class="grow">{count(offset + 1)}–{count(offset + items.length)} of {count(total)}</small>
          <button class="quiet" onclick={() => downloadCsv(noun, columns, rows)}>Export page</button>
          {#if total > limit}
            <button disabled={!offset} onclick={() => turnTo(offset - limit)}>Previous</button>
            <button disabled={offset + limit >= total} onclick={() => turnTo(offset + limit)}>Next</button>
          {/if}
        </footer>
      {:else if search}
        <Empty title="No {noun} match “{search}”">
          <button onclick={() => setParams({ search: undefined })}>Clear search</button>
        </Empty>
      {:else if missing?.length}
        <Empty {icon} title="No {noun} on the nodes that answered" hint="The other nodes may have some." />
      {:else}
        <Empty {icon} title="No {noun}" {hint} />
      {/if}
    {/snippet}
  </Loaded>
</section>
