/* Learns pod addresses that move between nodes.
 *
 * A cluster that is routed by address has no CIDR per node, so a new pod is unknown
 * here until the agent writes its entry. A tunnel packet reveals the sending node and
 * the pod's identity, and the programs add both to the address map themselves. They
 * replace an agent's entry only while that agent is down. Otherwise one compromised
 * node could take over the pods of all others. */
#pragma once

#include <linux/udp.h>

#include "addresses.h"
#include "alias_ranges.h"
#include "identity.h"
#include "learned_addresses.h"
#include "map_losses.h"
#include "net.h"
#include "nodes.h"
#include "settings.h"

#define CLUSTERS_MAX 256
#define LEARNED_PER_CLUSTER 4096

/* By cluster ID: until when the agent's entries are authoritative, in ns since boot. */
struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(max_entries, CLUSTERS_MAX);
	__type(key, __u32);
	__type(value, __u64);
	__uint(pinning, LIBBPF_PIN_BY_NAME);
} address_leases SEC(".maps");

/* By cluster ID: the number of its entries in the learned map. */
struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(max_entries, CLUSTERS_MAX);
	__type(key, __u32);
	__type(value, __u32);
	__uint(pinning, LIBBPF_PIN_BY_NAME);
} learned_counts SEC(".maps");

static __always_inline bool lease_is_valid(__u32 cluster)
{
	const __u64 *until = bpf_map_lookup_elem(&address_leases, &cluster);

	return until && bpf_ktime_get_coarse_ns() < *until;
}

/* Returns an address's entry in the index, adding it if necessary, or NULL if the
 * cluster has too many. */
static __always_inline struct learned *learned_entry(const struct ip_addr *a, __u32 cluster)
{
	struct learned *record = bpf_map_lookup_elem(&learned, a);
	const struct learned fresh = { .cluster = cluster };
	__u32 *count;

	if (record)
		return record;
	count = bpf_map_lookup_elem(&learned_counts, &cluster);
	if (count && *count < LEARNED_PER_CLUSTER && !bpf_map_update_elem(&learned, a, &fresh, BPF_NOEXIST))
		__sync_fetch_and_add(count, 1);
	record = bpf_map_lookup_elem(&learned, a);
	if (!record)
		count_loss(LOSS_LEARNED);
	return record;
}

/* Records that a node has a pod with this local address and identity or, for identity
 * 0, no longer has it. An announced pod is new, whereas a packet with another identity
 * may come from a pod whose labels have changed. Returns false if the node may not make
 * this claim. */
__noinline int address_learn(const struct ip_addr *node_addr, const struct ip_addr *a, __u32 identity, __u32 announced)
{
	struct address_key key = { .prefix_len = ADDRESS_FULL_PREFIX, .cluster = CLUSTER_MESH };
	struct address entry = { .identity = identity,
				 .kind = ADDRESS_REMOTE,
				 .prefix_len = ADDRESS_FULL_PREFIX,
				 .learned = true };
	const struct address *old;
	const struct range *range;
	const struct node *node;
	struct learned *record;
	bool same_node;

	if (!node_addr || !a)
		return false;
	node = node_lookup(node_addr);
	if (!node || !(node->flags & NODE_NUMBERED))
		return false;
	if (identity && (identity_cluster(identity) != node->cluster || identity_is_reserved(identity & 0xffff)))
		return false;
	range = range_lookup(node->cluster, VIEW_REAL, a);
	/* Real IPs may share a subnet with peers' nodes, which the address map lacks. */
	if (!range || !range->shared || node_lookup(a))
		return false;
	key.address = *a;
	old = bpf_map_lookup_elem(&addresses, &key);
	if (old && old->kind == ADDRESS_BLACKHOLE)
		old = NULL;
	same_node = old && ip_addr_equal(&old->tunnel, &node->address);
	if (old && (old->owner != node->cluster || identity_is_reserved(old->identity)))
		return false;
	if (old && !old->learned && same_node && old->identity == identity)
		return true;
	if ((old && !old->learned && lease_is_valid(node->cluster)) || (!identity && !same_node))
		return false;
	record = learned_entry(&key.address, node->cluster);
	if (!record)
		return false;
	if (old && !old->learned) {
		record->original = old->identity;
		record->replaced = false;
	}
	record->replaced = record->original && identity != record->original &&
			   (record->replaced || announced || !same_node);
	record->at = bpf_ktime_get_coarse_ns();
	if (!identity)
		return !bpf_map_delete_elem(&addresses, &key);
	entry.owner = node->cluster;
	entry.tunnel = node->address;
	return !bpf_map_update_elem(&addresses, &key, &entry, BPF_ANY);
}

#define MOVE_MAGIC "causemov"

/* An agent's notification to a node whose agent is down. It is sent over UDP between
 * their pod-side addresses, to ECHO_PORT. */
struct move_message {
	__u8 magic[8]; /* MOVE_MAGIC */
	struct ip_addr address; /* the pod's real address, not its alias */
	__be32 identity; /* 0: the pod is gone */
};

/* Translates a cluster's real address to its alias. Returns false if it is in none of
 * the cluster's ranges. Not inlined, so that its map key and address_learn do not add up
 * on the stack. */
static __noinline bool move_to_alias(__u32 cluster, struct ip_addr *a)
{
	return range_map(cluster, VIEW_LOCAL, a);
}

/* Applies an announcement from a node of this chained cluster that has pod CIDRs. A backend
 * whose pod is gone is then no longer chosen. The mark ends when the agent rewrites the entry. */
static __noinline void address_supersede(const struct ip_addr *node_addr, const struct move_message *m)
{
	struct address *address = (struct address *)address_lookup(&m->address);

	if (!address || address->kind != ADDRESS_REMOTE || identity_is_reserved(address->identity) ||
	    !ip_addr_equal(&address->tunnel, node_addr))
		return;
	address->learned = address->identity == bpf_ntohl(m->identity) ? 0 : ADDRESS_SUPERSEDED;
}

/* Applies a message without an address: the cluster has a node that confirms no backend; see ../../skew06.go. */
static __always_inline void confirmations_end(void)
{
	const __u32 index = SETTING_CURRENT_UNTIL;
	__u32 *until = bpf_map_lookup_elem(&conn_settings, &index);

	if (until)
		*until = 0;
}

/* Applies the packet if it is a node's move_message, and reports whether it was one. */
__noinline int move_receive(struct __sk_buff *skb, const struct ip_addr *node_addr, __u32 cluster)
{
	const bool v4 = skb->protocol == bpf_htons(ETH_P_IP);
	const __u32 udp = ETH_HLEN + (v4 ? sizeof(struct iphdr) : sizeof(struct ipv6hdr));
	const struct ip_addr no_pod = {};
	struct move_message m;

	if (!node_addr || bpf_skb_load_bytes(skb, udp + sizeof(struct udphdr), &m, sizeof(m)) ||
	    __builtin_memcmp(m.magic, MOVE_MAGIC, sizeof(m.magic)))
		return false;
	if (cluster == chained_cluster && ip_addr_equal(&m.address, &no_pod))
		confirmations_end();
	else if (cluster == chained_cluster && !numbered_cluster)
		address_supersede(node_addr, &m);
	else if (move_to_alias(cluster, &m.address))
		address_learn(node_addr, &m.address, bpf_ntohl(m.identity), true);
	return true;
}
