/* The connections that are masqueraded in BPF; see masquerade.h.
 *
 * Each has a forward entry, keyed by the pod's packets, and a reverse entry, keyed by
 * the replies. The reverse entry is the main one. */
#pragma once

#include "addresses.h"
#include "conn_table.h"
#include "conn_tuple.h"
#include "net.h"

/* Two entries per connection. Preallocated like every LRU map: about 40 MiB. */
#define MASQUERADES_MAX (256 * 1024)

/* Entries keep time in ticks of 134 ms. */
#define MASQUERADE_TICK_SHIFT 27

volatile const __u8 masquerading = 0;

struct masquerade {
	struct ip_addr address; /* forward: the next hop; reverse: the pod's address */
	struct ip_addr source; /* forward: the node's address */
	__u32 link; /* forward: the egress interface; reverse: the ledger's slot */
	__u32 tick; /* forward: when the route was looked up; reverse: of the last packet */
	__be16 port; /* forward: the node's; reverse: the pod's */
	/* The reverse entry's state. Bytes and not bits, because two CPUs write them. */
	__u8 answered, pod_closed, remote_closed, reset;
	__u8 pad[2];
};

/* Forward keys are in the space NAT_POD_REQUESTS, so no external packet matches them. */
struct {
	__uint(type, BPF_MAP_TYPE_LRU_HASH);
	__uint(max_entries, MASQUERADES_MAX);
	__type(key, struct nat_tuple);
	__type(value, struct masquerade);
	__uint(pinning, LIBBPF_PIN_BY_NAME);
} masquerades SEC(".maps");

CONN_EXTENSIONS(conn_more_masq, struct nat_tuple, struct masquerade);

static __always_inline struct masquerade *masquerade_lookup(const struct nat_tuple *key)
{
	return conn_lookup(&masquerades, &conn_more_masq, key);
}

#define UNMASQUERADED_MAX 4096

/* The destinations that are left to the host stack. */
struct {
	__uint(type, BPF_MAP_TYPE_LPM_TRIE);
	__uint(max_entries, UNMASQUERADED_MAX);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__type(key, struct address_key);
	__type(value, __u8);
	__uint(pinning, LIBBPF_PIN_BY_NAME);
} unmasqueraded SEC(".maps");

#define MASQUERADE_SOURCES_MAX 4096

/* The interface takes the place of address_key's cluster, so prefix lengths are the same. */
struct next_hop_key {
	__u32 prefix_len;
	__u32 link;
	struct ip_addr address;
};

/* The node's source address, by egress interface and next hop. An interface has entries
 * only while outside.c translates the replies that arrive on it. */
struct {
	__uint(type, BPF_MAP_TYPE_LPM_TRIE);
	__uint(max_entries, MASQUERADE_SOURCES_MAX);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__type(key, struct next_hop_key);
	__type(value, struct ip_addr);
	__uint(pinning, LIBBPF_PIN_BY_NAME);
} masquerade_ips SEC(".maps");
