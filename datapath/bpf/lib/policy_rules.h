/* Policy rule lookup. Package policy compiles the rules, and has the same evaluation in
 * set.go.
 *
 * Each pod has a rule set. The other end of a connection matches several peers: by its
 * identity, its address and the DNS names that the pod has resolved. Each peer is
 * looked up in the set, and the effects are combined. */
#pragma once

#include "addresses.h"
#include "drops.h"
#include "endpoints.h"
#include "identity.h"
#include "lazy_map.h"
#include "net.h"
#include "nodes.h"

#define RULES_MAX (1024 * 1024)
#define PEERS_MAX (256 * 1024)
#define RANGES_MAX (256 * 1024)
#define CLASS_MAX (1024 * 1024)
#define NAMED_MAX (32 * 1024)
#define NAMES_PER_ADDRESS 16

#define NO_SET 0
#define PEER_ANY 0
#define PEER_WORLD_ONLY 1 /* flag of peers that match only the world identity */
/* A client whose address is hidden, by family: policy.HiddenPeer. */
#define PEER_HIDDEN_V4 2
#define PEER_HIDDEN_V6 4
/* The pod's own node, as a client. It has entries only for the ports that it is denied. */
#define PEER_OWN_NODE 6
/* Chained mode: any end of a connection that is not left to the primary plugin. */
#define PEER_CARRIED 8

struct subject {
	__u64 set;
	__u64 audited; /* the set that includes audit-mode policies, if there are any */
	__u32 identity;
	__s32 netns; /* the host's ID for the pod's network namespace, NO_NETNS, or less for the current one */
	__u32 detours; /* set if the pod's connections are, or were, redirected to the proxy */
	__u32 scope; /* see policy_scope.h */
};

/* By the pod's interface index, so that one write updates all of its addresses. */
struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(max_entries, ENDPOINTS_MAX);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__type(key, __u32);
	__type(value, struct subject);
	__uint(pinning, LIBBPF_PIN_BY_NAME);
} policy_subjects SEC(".maps");

struct rule_key {
	__u32 prefix_len;
	__u32 direction;
	__u64 set;
	__u64 peer;
	__u8 protocol;
	__u8 port[2]; /* big-endian */
	__u8 pad[5];
};

#define RULE_FULL_PREFIX (32 + 64 + 64 + 8 + 16)

enum action {
	ACTION_ALLOW,
	ACTION_DENY,
	ACTION_PASS,
};

enum effect_flag {
	EFFECT_ISOLATED = 1,
	EFFECT_ALLOW = 2,
	EFFECT_DENY = 4,
	EFFECT_NARROW = 8,
	EFFECT_DNS = 16,
	EFFECT_AUTHENTICATED = 32,
	/* With EFFECT_ALLOW: how the rule matches. A pinned set may have neither. */
	EFFECT_BY_NAME = 64,
	EFFECT_BY_ADDRESS = 128,
	/* See policy_guards.h: the port has a guard, and the guard lists the peer. */
	EFFECT_GUARDED = 256,
	EFFECT_DIRECT = 512,
};

struct effect {
	__u32 admin;
	__u32 baseline;
	__u32 flags;
};

struct {
	__uint(type, BPF_MAP_TYPE_LPM_TRIE);
	__uint(max_entries, RULES_MAX);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__type(key, struct rule_key);
	__type(value, struct effect);
	__uint(pinning, LIBBPF_PIN_BY_NAME);
} policy_rules SEC(".maps");

/* A class is a list of peers that many identities or CIDRs share. */
struct class_key {
	__u64 id;
	__u64 index;
};

struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(max_entries, CLASS_MAX);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__type(key, struct class_key);
	__type(value, __u64);
	__uint(pinning, LIBBPF_PIN_BY_NAME);
} policy_classes SEC(".maps");

/* Each identity's class. Identity 0 stands for unknown identities. */
struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(max_entries, PEERS_MAX);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__type(key, __u32);
	__type(value, __u64);
	__uint(pinning, LIBBPF_PIN_BY_NAME);
} policy_peers SEC(".maps");

/* Each CIDR's class. */
struct {
	__uint(type, BPF_MAP_TYPE_LPM_TRIE);
	__uint(max_entries, RANGES_MAX);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__type(key, struct address_key);
	__type(value, __u64);
	__uint(pinning, LIBBPF_PIN_BY_NAME);
} policy_ranges SEC(".maps");

/* For each node's pod CIDR, the class of the peers that contain all of it. It
 * applies to pods whose address is hidden by their node's proxy. */
struct {
	__uint(type, BPF_MAP_TYPE_LPM_TRIE);
	__uint(max_entries, RANGES_MAX);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__type(key, struct address_key);
	__type(value, __u64);
	__uint(pinning, LIBBPF_PIN_BY_NAME);
} policy_pod_cidrs SEC(".maps");

struct named_key {
	__u32 link;
	struct ip_addr address;
};

/* The FQDN peers that an address matches for one pod, from the DNS responses that the
 * pod received. */
struct named {
	__u64 peers[NAMES_PER_ADDRESS];
	__u32 until[NAMES_PER_ADDRESS]; /* expiry, in seconds since boot */
};

/* The proxy writes an entry before it forwards the DNS response. */
LAZY_MAP(policy_named, BPF_MAP_TYPE_LRU_HASH, 0, NAMED_MAX, struct named_key, struct named);

/* The input of an evaluation: a connection's peer, port and protocol. */
struct question {
	struct named_key peer;
	__u32 identity;
	__u32 began; /* in seconds since boot; DNS names that were valid then apply. See also SOURCE_FLAGS. */
	__u16 port; /* or the ICMP type */
	__u8 protocol;
	__u8 direction;
};

/* Flags in the began field of an ingress question, to which no DNS names apply. The
 * pinned maps have no spare field. */
#define SOURCE_HIDDEN (1U << 31) /* the address is that of a NAT or a proxy */
#define SOURCE_RELAYED (1U << 30) /* another node has source-NATed the connection; see client_tag.h */
#define SOURCE_UNVERIFIED (1U << 29) /* that node is not reached through WireGuard */
#define SOURCE_FLAGS (SOURCE_HIDDEN | SOURCE_RELAYED | SOURCE_UNVERIFIED | SENDER_FLAGS)
#define SOURCE_CARRIED (1U << 28) /* chained mode: the primary plugin has not seen the connection */
#define SOURCE_CHECKED (1U << 25) /* see checked.h */

enum verdict {
	VERDICT_DENY = 0,
	VERDICT_ALLOW,
	VERDICT_PROXY,
	VERDICT_NO_ROOM, /* allowed, but the connection table is full */
};

/* Added to a verdict of ruleset_evaluate that allows by a rule that requires authentication. */
#define VERDICT_AUTHENTICATED EFFECT_AUTHENTICATED
/* Added if a rule without L7 restrictions allows one of the address's names. */
#define VERDICT_BY_NAME EFFECT_BY_NAME
#define VERDICT_FLAGS (VERDICT_AUTHENTICATED | VERDICT_BY_NAME)

/* Which rules may decide. The wildcard peer selects no one in particular. */
enum deciders {
	ALL_RULES,
	SELECTING_RULES, /* a rule that selects the other end by identity or by address */
	DENYING_RULES, /* likewise, and only to deny */
};

/* The result of rules_evaluate if no such rule decides. */
#define UNDECIDED (-1)

struct sum {
	struct rule_key key;
	struct effect effect;
	__u32 identity;
	__u64 class;
};

/* Adds the effect of the peer in key, and returns 1 if it has one. */
static __always_inline int sum_add_key(struct sum *sum, const struct rule_key *key)
{
	const struct effect *more;

	if ((key->peer & PEER_WORLD_ONLY) && sum->identity != IDENTITY_WORLD)
		return 0;
	more = bpf_map_lookup_elem(&policy_rules, key);
	if (!more)
		return 0;
	if (more->admin > sum->effect.admin)
		sum->effect.admin = more->admin;
	if (more->baseline > sum->effect.baseline)
		sum->effect.baseline = more->baseline;
	sum->effect.flags |= more->flags;
	return 1;
}

/* Adds a peer's effect, and returns 1 if it has one. It is a global function so that it
 * is verified only once. */
__noinline int sum_add(struct sum *sum, __u64 peer)
{
	struct rule_key key;

	if (!sum)
		return 0;
	key = sum->key; /* Linux 6.1 rejects a global function's argument as a map key. */
	key.peer = peer;
	return sum_add_key(sum, &key);
}

/* The bpf_loop callback for a class. It ends the deepest call chain of the policy
 * programs, so it avoids the frame that sum_add would add. */
static long sum_add_member(__u32 index, struct sum *sum)
{
	const struct class_key key = { .id = sum->class, .index = index };
	const __u64 *peer = bpf_map_lookup_elem(&policy_classes, &key);

	if (!peer)
		return 1;
	sum->key.peer = *peer;
	sum_add_key(sum, &sum->key);
	return 0;
}

static __always_inline void sum_add_class(struct sum *sum, const __u64 *class)
{
	if (!class || !*class)
		return;
	sum->class = *class;
	bpf_loop(CLASS_MAX, sum_add_member, sum, 0);
}

/* Reports whether an address cannot be spoofed; see matches_tunnel_mode in overlay.c. */
static __always_inline bool is_verified(const struct ip_addr *a)
{
	const struct address *address = address_lookup(a);
	const struct node *node;

	if (!address)
		return false;
	if (address->kind == ADDRESS_LOCAL)
		return true;
	node = node_lookup(&address->tunnel);
	return node && node->mode == NODE_WIREGUARD && !(node->flags & NODE_EITHER);
}

/* Not inlined, to keep its map keys out of the deepest calls. */
static __noinline bool is_authenticated(const struct question *q)
{
	return !identity_is_reserved(q->identity) && !(q->began & SOURCE_UNVERIFIED) && is_verified(&q->peer.address);
}

/* Reports whether PEER_CARRIED matches. Not inlined, for the same reason. */
static __noinline bool is_carried(const struct question *q)
{
	const struct address *address = address_lookup(&q->peer.address);

	return (q->began & SOURCE_CARRIED) ||
	       (address && address->kind == ADDRESS_REMOTE && address->owner != chained_cluster);
}

/* Adds the effects for a client whose address is hidden, and reports whether it
 * is one. A set lacks that peer if its ingress rules have no CIDR. */
static __always_inline bool sum_add_hidden(struct sum *sum, const struct question *q)
{
	const __u64 peer = ip_addr_is_v4(&q->peer.address) ? PEER_HIDDEN_V4 : PEER_HIDDEN_V6;

	if (q->direction != INGRESS || !((q->began & SOURCE_HIDDEN) || q->identity == IDENTITY_INGRESS) ||
	    !sum_add(sum, peer))
		return false;
	sum_add(sum, peer | PEER_WORLD_ONLY);
	return true;
}

static __always_inline bool tier_decides(__u32 first)
{
	return first && (first & 3) != ACTION_PASS;
}

static __always_inline enum verdict effect_verdict(const struct effect *e, const struct question *q)
{
	const enum verdict allow = e->flags & EFFECT_DNS ? VERDICT_PROXY : VERDICT_ALLOW;

	if (tier_decides(e->admin))
		return (e->admin & 3) == ACTION_ALLOW ? allow : VERDICT_DENY;
	if ((e->flags & EFFECT_DENY) || ((e->flags & EFFECT_AUTHENTICATED) && !is_authenticated(q)))
		return VERDICT_DENY;
	/* A name does not lift the L7 rules of another name at its address. */
	if ((e->flags & EFFECT_ALLOW) && (e->flags & (EFFECT_BY_NAME | EFFECT_BY_ADDRESS)) != EFFECT_BY_NAME)
		return allow;
	if (e->flags & EFFECT_NARROW)
		return e->flags & EFFECT_ISOLATED ? VERDICT_PROXY : allow;
	if (e->flags & EFFECT_ALLOW)
		return allow;
	if (e->flags & EFFECT_ISOLATED)
		return VERDICT_DENY;
	return (e->baseline & 3) == ACTION_DENY ? VERDICT_DENY : allow;
}

#define EFFECT_NETWORK_RULE (EFFECT_ALLOW | EFFECT_DENY | EFFECT_NARROW)

/* Adds the wildcard peer to the effects of the others, and reports whether one of those
 * decides. An earlier tier may keep the Baseline tier from being reached. */
static __always_inline bool sum_selects(struct sum *sum)
{
	const bool early = tier_decides(sum->effect.admin) || (sum->effect.flags & EFFECT_NETWORK_RULE);
	const bool late = tier_decides(sum->effect.baseline);

	sum_add(sum, PEER_ANY);
	return early || (late && !(sum->effect.flags & (EFFECT_NETWORK_RULE | EFFECT_ISOLATED)));
}

/* Returns an enum verdict, possibly with VERDICT_FLAGS, or UNDECIDED. A set that is missing
 * from the map allows only the pod's own node. */
__noinline int rules_evaluate(__u64 set, const struct question *q, __u32 deciders)
{
	/* A union, to save stack. */
	union {
		struct address_key range;
		struct named_key peer;
	} key = { .range = { .prefix_len = ADDRESS_FULL_PREFIX } };
	struct sum sum = { .key = { .prefix_len = RULE_FULL_PREFIX, .set = set } };
	const struct named *named;
	const __u64 *class;
	int verdict;

	if (!q)
		return VERDICT_DENY;
	if (set == NO_SET)
		return VERDICT_ALLOW;
	sum.identity = q->identity;
	sum.key.direction = q->direction;
	sum.key.protocol = q->protocol;
	sum.key.port[0] = q->port >> 8;
	sum.key.port[1] = q->port;
	if (q->direction == INGRESS && q->identity == IDENTITY_HOST)
		return sum_add(&sum, PEER_OWN_NODE) ? VERDICT_DENY : VERDICT_ALLOW;
	if (!sum_add(&sum, PEER_ANY))
		return VERDICT_DENY;
	if (deciders != ALL_RULES)
		sum.effect = (struct effect){};
	else if (chained_cluster && is_carried(q))
		sum_add(&sum, PEER_CARRIED);
	class = bpf_map_lookup_elem(&policy_peers, &sum.identity);
	if (!class) { /* The unknown identity's key borrows the field, to save stack. */
		sum.identity = 0;
		class = bpf_map_lookup_elem(&policy_peers, &sum.identity);
		sum.identity = q->identity;
	}
	sum_add_class(&sum, class);
	key.range.address = q->peer.address;
	if (!sum_add_hidden(&sum, q))
		sum_add_class(&sum, bpf_map_lookup_elem(&policy_ranges, &key.range));
	else if (!identity_is_reserved(q->identity) && !(q->began & SOURCE_RELAYED))
		sum_add_class(&sum, bpf_map_lookup_elem(&policy_pod_cidrs, &key.range));
	key.peer = q->peer;
	named = lazy_lookup(&policy_named_slot, &key.peer);
	for (int i = 0; named && i < NAMES_PER_ADDRESS; i++)
		if (named->until[i] > q->began)
			sum_add(&sum, named->peers[i]);
	if (deciders != ALL_RULES && !sum_selects(&sum))
		return UNDECIDED;
	if (deciders == DENYING_RULES)
		sum.effect.flags &= ~EFFECT_AUTHENTICATED;
	verdict = effect_verdict(&sum.effect, q);
	if (deciders == DENYING_RULES && verdict != VERDICT_DENY)
		return UNDECIDED;
	if (verdict == VERDICT_DENY || tier_decides(sum.effect.admin))
		return verdict;
	return verdict | (sum.effect.flags & VERDICT_FLAGS);
}

static __always_inline int ruleset_evaluate(__u64 set, const struct question *q)
{
	return rules_evaluate(set, q, ALL_RULES);
}
