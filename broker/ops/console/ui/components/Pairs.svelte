<!-- @component Edits a list of names and values. Read it with `Form.pairs` or `Form.arguments`. -->
<script lang="ts" module>
  export interface Pair {
    name: string;
    value: string;
  }
</script>

<script lang="ts">
  import { untrack } from "svelte";
  import Icon from "./Icon.svelte";

  interface Props {
    name: string;
    noun: string;
    suggestions?: string[];
    rows?: Pair[];
  }
  let { name, noun, suggestions = [], rows = $bindable([]) }: Props = $props();
  const id = $props.id();
</script>

<div class="stack tight">
  {#each rows as row, index (row)}
    <div class="row">
      <input
        class="grow"
        name="{name}.name"
        aria-label="{noun} name"
        placeholder="Name"
        list={id}
        required
        bind:value={row.name}
        {@attach (input) => {
          if (!untrack(() => row.name)) input.focus();
        }}
      />
      <input class="grow" name="{name}.value" aria-label="{noun} value" placeholder="Value" bind:value={row.value} />
      <button type="button" class="quiet" aria-label="Remove {noun}" onclick={() => (rows = rows.toSpliced(index, 1))}>
        <Icon name="close" />
      </button>
    </div>
  {/each}
  <p>
    <button type="button" onclick={() => (rows = [...rows, { name: "", value: "" }])}>
      <Icon name="plus" />Add {noun}
    </button>
  </p>
  <datalist {id}>
    {#each suggestions as value (value)}<option {value}></option>{/each}
  </datalist>
</div>
