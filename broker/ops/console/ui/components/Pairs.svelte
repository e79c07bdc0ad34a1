<!-- @component Edits a list of names and values. Read it with `Form.pairs` or `Form.arguments`. -->
<script lang="ts">
  import Icon from "./Icon.svelte";

  const { name, noun, suggestions = [] }: { name: string; noun: string; suggestions?: string[] } = $props();
  const id = $props.id();
  const rows = $state<symbol[]>([]);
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
        {@attach (input) => input.focus()}
      />
      <input class="grow" name="{name}.value" aria-label="{noun} value" placeholder="Value" />
      <button type="button" class="quiet" aria-label="Remove {noun}" onclick={() => rows.splice(index, 1)}>
        <Icon name="close" />
      </button>
    </div>
  {/each}
  <p><button type="button" onclick={() => rows.push(Symbol())}><Icon name="plus" />Add {noun}</button></p>
  <datalist {id}>
    {#each suggestions as value (value)}<option {value}></option>{/each}
  </datalist>
</div>
