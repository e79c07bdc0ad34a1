<script lang="ts" generics="T">
  import type { Snippet } from "svelte";
  import type { Column } from "../lib/cells";
  import { type Count, perSecond } from "../lib/format";
  import Icon from "./Icon.svelte";
  import Value from "./Value.svelte";

  interface Props {
    rows: T[];
    columns: Column<T>[];
    key?: (row: T) => string;
    sort?: string;
    onsort?: (sort: string) => void;
    rate?: (row: T, counter: (row: T) => Count) => number | null;
    actions?: Snippet<[T]>;
  }
  const { rows, columns, key, sort = "", onsort, rate, actions }: Props = $props();

  const direction = (column: Column<T>) =>
    sort === column.sort ? "ascending" : sort === `-${column.sort}` ? "descending" : undefined;

  function toggle(column: Column<T>) {
    const descending = direction(column) ? direction(column) === "ascending" : column.numeric;
    onsort?.(`${descending ? "-" : ""}${column.sort}`);
  }
</script>

<div class="scroll">
  <table>
    <thead>
      <tr>
        {#each columns as column (column.label)}
          {const order = $derived(direction(column))}
          <th class={{ numeric: column.numeric || column.rate }} aria-sort={order}>
            {#if column.sort}
              <button class="plain" title="Sort" onclick={() => toggle(column)}>
                {column.label}<Icon name={order === "ascending" ? "up" : order ? "down" : "sort"} size={11} />
              </button>
            {:else}{column.label}{/if}
          </th>
        {/each}
        {#if actions}<th><span class="offscreen">Actions</span></th>{/if}
      </tr>
    </thead>
    <tbody>
      {#each rows as row, index (key?.(row) ?? index)}
        <tr data-row>
          {#each columns as column (column.label)}
            <td class={{ numeric: column.numeric || column.rate }}>
              <Value brief cell={column.rate ? perSecond(rate?.(row, column.rate)) : column.cell?.(row)} />
            </td>
          {/each}
          {#if actions}<td class="actions">{@render actions(row)}</td>{/if}
        </tr>
      {:else}
        <tr><td class="muted" colspan={columns.length}>None</td></tr>
      {/each}
    </tbody>
  </table>
</div>

<style>
  /* Keeps columns still while their numbers change. */
  .numeric {
    min-width: 5rem;
  }
  .actions {
    padding-block: 4px;
    text-align: right;
  }
  .numeric + :not(.numeric) {
    padding-left: 28px;
  }
</style>
