/* Maps that take no memory until a feature needs them; see ../../lazymap.go.
 *
 * A program is bound to its maps when it is loaded. It therefore reaches such a map through
 * an array of maps with one slot, which is empty until user space creates the map.
 * User space can also replace the map with a larger copy. */
#pragma once

#include "net.h"

/* Declares NAME_slot for the hash map that is pinned as NAME. Without NAME_types, clang
 * would emit only forward declarations of an inner map's key and value. */
#define LAZY_MAP(name, map_type, flags, entries, key_type, value_type) \
	const struct {                                                 \
		key_type key;                                          \
		value_type value;                                      \
	} name##_types;                                                \
	struct {                                                       \
		__uint(type, BPF_MAP_TYPE_ARRAY_OF_MAPS);              \
		__uint(max_entries, 1);                                \
		__type(key, __u32);                                    \
		__uint(pinning, LIBBPF_PIN_BY_NAME);                   \
		__array(values, struct {                               \
			__uint(type, map_type);                        \
			__uint(map_flags, flags);                      \
			__uint(max_entries, entries);                  \
			__type(key, key_type);                         \
			__type(value, value_type);                     \
		});                                                    \
	} name##_slot SEC(".maps")

/* Not a local variable, to save stack. */
const __u32 lazy_index = 0;

/* Returns the map in a slot, or NULL. The kernel inlines the lookup. */
static __always_inline void *lazy_map(void *slot)
{
	return bpf_map_lookup_elem(slot, &lazy_index);
}

/* Like the helpers, for the map in a slot. A missing map is empty and rejects updates. */
static __always_inline void *lazy_lookup(void *slot, const void *key)
{
	void *map = lazy_map(slot);

	return map ? bpf_map_lookup_elem(map, key) : NULL;
}

static __always_inline long lazy_update(void *slot, const void *key, const void *value, __u64 flags)
{
	void *map = lazy_map(slot);

	return map ? bpf_map_update_elem(map, key, value, flags) : -1;
}

static __always_inline long lazy_delete(void *slot, const void *key)
{
	void *map = lazy_map(slot);

	return map ? bpf_map_delete_elem(map, key) : -1;
}
