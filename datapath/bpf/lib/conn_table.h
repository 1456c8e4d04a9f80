/* The storage of the connection tables. conn_ledger.h decides what they hold.
 *
 * A table has up to four segments. The first is a preallocated LRU map with a fixed
 * format and size, so an upgrade or a rollback copies nothing. It
 * never evicts, because the ledger keeps it from filling. The others, the extensions, are
 * hash maps that the agent adds when open connections need the room. An entry never
 * moves, so a change of the limit cannot lose one.
 *
 * Preallocation takes 20 MiB, so a table may begin without that map, and first is then NULL.
 * The first extension takes the first segment's entries instead, and has room for them all.
 * The agent creates the map when the table first grows.
 *
 * ../../conntables.go pins the maps of both headers. */
#pragma once

#include "net.h"

enum conn_table {
	CONN_NAT,
	CONN_MASQUERADE,
	CONN_POLICY,
	CONN_REDIRECT,
	CONN_TABLES,
};

#define CONN_SEGMENTS 4

/* Declares the array of a table's extensions, which has no gaps. The kernel ignores the
 * template's capacity. */
#define CONN_EXTENSIONS(name, key_type, value_type)             \
	struct {                                                \
		__uint(type, BPF_MAP_TYPE_ARRAY_OF_MAPS);       \
		__uint(max_entries, CONN_SEGMENTS - 1);         \
		__type(key, __u32);                             \
		__array(values, struct {                        \
			__uint(type, BPF_MAP_TYPE_HASH);        \
			__uint(map_flags, BPF_F_NO_PREALLOC);   \
			__uint(max_entries, 1);                 \
			__uint(key_size, sizeof(key_type));     \
			__uint(value_size, sizeof(value_type)); \
		});                                             \
	} name SEC(".maps")

/* Array keys that take no stack. */
const __u32 conn_numbers[CONN_SEGMENTS] = { 0, 1, 2, 3 };

static __always_inline void *conn_lookup(void *first, void *extensions, const void *key)
{
	void *entry = first ? bpf_map_lookup_elem(first, key) : NULL;

	for (int i = 0; !entry && i < CONN_SEGMENTS - 1; i++) {
		void *extension = bpf_map_lookup_elem(extensions, &conn_numbers[i]);

		if (!extension)
			return NULL;
		entry = bpf_map_lookup_elem(extension, key);
	}
	return entry;
}

static __always_inline void conn_delete(void *first, void *extensions, const void *key)
{
	long missing = first ? bpf_map_delete_elem(first, key) : -1;

	for (int i = 0; missing && i < CONN_SEGMENTS - 1; i++) {
		void *extension = bpf_map_lookup_elem(extensions, &conn_numbers[i]);

		if (!extension)
			return;
		missing = bpf_map_delete_elem(extension, key);
	}
}

/* Writes an entry to a segment. flags is BPF_ANY or BPF_NOEXIST, and applies to the whole
 * table. Returns false if it fails. */
static __always_inline bool conn_store(void *first, void *extensions, __u32 segment, const void *key,
				       const void *entry, __u64 flags)
{
	void *extension;
	__u64 index;

	if (first && bpf_map_lookup_elem(extensions, &conn_numbers[0])) {
		if (flags == BPF_ANY)
			conn_delete(first, extensions, key);
		else if (conn_lookup(first, extensions, key))
			return false;
	}
	if (!segment && first)
		return !bpf_map_update_elem(first, key, entry, flags);

	index = (segment ?: 1) - 1;
	OPAQUE(index); /* Otherwise the compiler omits the bound, which Linux 6.1 cannot derive. */
	extension = bpf_map_lookup_elem(extensions, &conn_numbers[index % CONN_SEGMENTS]);
	return extension && !bpf_map_update_elem(extension, key, entry, flags);
}

/* A connection's main entry has the index of its slot in the segment's ledger. Formats
 * without a spare field keep it in the low bits of a timestamp, which loses up to 8 ms. */
#define CONN_SLOT_BITS 22
#define CONN_SLOT_MASK ((1ULL << CONN_SLOT_BITS) - 1)

/* Returns a timestamp that is not after now. slot may be the previous timestamp. */
static __always_inline __u64 conn_stamp(__u64 now, __u64 slot)
{
	return ((now - CONN_SLOT_MASK) & ~CONN_SLOT_MASK) | (slot & CONN_SLOT_MASK);
}

/* The phases between CONN_GONE and CONN_OPEN may be evicted. */
enum conn_phase {
	CONN_GONE, /* it has no entry */
	CONN_CLOSED,
	CONN_PENDING, /* unanswered, or in its handshake */
	CONN_EXCHANGE, /* datagrams that were answered, and may or may not continue */
	CONN_UNKNOWN, /* TCP whose end may have passed unseen */
	CONN_OPEN,
	CONN_HALF_CLOSED,
	CONN_STREAM, /* datagrams that have continued */
	CONN_EXPIRED,
};

/* Idle timeouts, in ns. Those of open and half-closed TCP are kube-proxy's. */
#define CONN_IDLE_CLOSED (10 * SECOND)
#define CONN_IDLE_PENDING (60 * SECOND)
#define CONN_IDLE_DATAGRAMS (180 * SECOND)
#define CONN_IDLE_HALF_CLOSED (3600 * SECOND)
#define CONN_IDLE_OPEN (24 * 3600 * SECOND)
/* After this, the last packets of a closed connection have almost certainly passed. */
#define CONN_LINGER (2 * SECOND)

/* Not a subtraction: another CPU may have stored a time later than now. */
static __always_inline bool conn_is_idle(__u64 seen, __u64 now, __u64 time)
{
	return now >= seen + time;
}

static __always_inline bool conn_is_expired(enum conn_phase phase, __u8 protocol, __u64 seen, __u64 now)
{
	if (protocol != IPPROTO_TCP)
		return conn_is_idle(seen, now, CONN_IDLE_DATAGRAMS);
	switch (phase) {
	case CONN_CLOSED:
		return conn_is_idle(seen, now, CONN_IDLE_CLOSED);
	case CONN_PENDING:
		return conn_is_idle(seen, now, CONN_IDLE_PENDING);
	case CONN_HALF_CLOSED:
		return conn_is_idle(seen, now, CONN_IDLE_HALF_CLOSED);
	default:
		return conn_is_idle(seen, now, CONN_IDLE_OPEN);
	}
}

static __always_inline bool conn_is_open(enum conn_phase phase)
{
	return phase >= CONN_OPEN && phase != CONN_EXPIRED;
}
