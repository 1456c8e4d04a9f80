/* Chained mode: the sender of a packet whose source netfilter replaces.
 *
 * kube-proxy, portmap and the primary plugin give a client's packets a node's address, and a
 * backend's replies too. On one node, a tag on each side's first packet names it regardless.
 * For the next node, intercept.c sends that packet through the tunnel, with its origin. The node
 * notes it and returns the packet, which then takes its usual way. So no address, path or
 * firewall differs for the connection itself. See docs/develop/datapath.md#coexisting-with-netfilter. */
#pragma once

#include "addresses.h"
#include "aliases.h"
#include "conn_tuple.h"
#include "identity.h"
#include "net.h"
#include "protocols.h"
#include "settings.h"

/* The bits of SETTING_ORIGINS: whose origins the cluster's policies need. */
enum origin_need {
	ORIGINS_OF_PEERS = 1,
	ORIGINS_OF_OWN_PODS = 2,
	ORIGINS_OF_OUTSIDERS = 4,
	ORIGINS_BY_QUESTION = 8, /* in every mode; see sender_questions.h */
	ORIGINS_DENY_BACKENDS = 16, /* in every mode: an egress rule denies pods; see backend_questions.h */
	ORIGINS_DENY_CLIENTS = 32, /* an ingress rule does. Only the next agent reads this. */
};

/* The tag is in two fields that forwarding, NAT and queues preserve, unlike the priority. The
 * mark has no room beside kube-proxy's and Calico's bits. These bits of skb->tc_index are next to
 * NO_PEER_REQUEST, and skb->hash has a word. An origin is the bits above the word, or 0. */
#define ORIGIN_TAGGED 0x1000
/* The packet may be for a node port or a host port, or the reply from one, if it goes to a node. */
#define ORIGIN_FOR_NODES 0x0800
/* The packet has come outside the tunnel, so a pod that it names counts just for deny rules. */
#define ORIGIN_SUSPECTED 0x0400
/* The word has the pod's port above the identity's lower 16 bits. */
#define ORIGIN_OWN_POD 0x0080
/* The word is an IPv4 address: that of a peer's pod or, only if it is suspected, an outsider's.
 * Without this bit and the previous one, it is an identity. */
#define ORIGIN_ADDRESS 0x0040
/* The datagram must not reach a pod yet; see held_netfilter.h. */
#define ORIGIN_ASKS 0x0020
/* It is on its way back, and the word names its backend. No bit is left, but an own pod is never suspected. */
#define ORIGIN_HELD (ORIGIN_ASKS | ORIGIN_OWN_POD | ORIGIN_SUSPECTED)
#define ORIGIN_BITS \
	(ORIGIN_TAGGED | ORIGIN_FOR_NODES | ORIGIN_SUSPECTED | ORIGIN_OWN_POD | ORIGIN_ADDRESS | ORIGIN_ASKS)
/* Brings them into one byte. */
#define ORIGIN_BITS_SHIFT 5

static __always_inline __u64 origin_make(__u32 bits, __u32 word)
{
	return bits & ORIGIN_TAGGED ? (__u64)(bits & ORIGIN_BITS) << 32 | word : 0;
}

/* An unknown pod matches every deny selector. */
#define ORIGIN_UNKNOWN_POD origin_make(ORIGIN_TAGGED | ORIGIN_SUSPECTED, 0)

static __always_inline __u32 origin_bits(__u64 origin)
{
	return origin >> 32;
}

static __always_inline bool origin_is_outsider(__u64 origin)
{
	return (origin_bits(origin) & (ORIGIN_ADDRESS | ORIGIN_SUSPECTED)) == (ORIGIN_ADDRESS | ORIGIN_SUSPECTED);
}

static __always_inline bool origin_is_held(__u64 origin)
{
	return (origin_bits(origin) & ORIGIN_HELD) == ORIGIN_HELD;
}

static __always_inline bool origin_asks(__u64 origin)
{
	return (origin_bits(origin) & ORIGIN_ASKS) && !origin_is_held(origin);
}

static __always_inline __u64 origin_without_asking(__u64 origin)
{
	return origin & ~((__u64)ORIGIN_ASKS << 32);
}

/* Valid without ORIGIN_ADDRESS. */
static __always_inline __u32 origin_identity(__u64 origin)
{
	return origin_bits(origin) & ORIGIN_OWN_POD ? identity_in_cluster(origin, own_cluster) : origin & 0xffffff;
}

/* Valid with ORIGIN_OWN_POD. */
static __always_inline __u16 origin_port(__u64 origin)
{
	return origin >> 16;
}

/* Returns an origin's pod as a sender, or 0 if it is none. */
__noinline int origin_sender(__u64 origin)
{
	const __u32 flags = origin_bits(origin) & ORIGIN_SUSPECTED ? SENDER_FLAGS : SENDER_MASQUERADED;
	const struct ip_addr client = ip_addr_v4(origin);
	const struct address *address;
	__u32 identity;

	if (!origin)
		return 0;
	if (!(origin_bits(origin) & ORIGIN_ADDRESS))
		return origin_identity(origin) | flags;

	address = address_lookup(&client);
	identity = address ? address->identity : 0;
	return origin_is_outsider(origin) && identity_is_reserved(identity) ? 0 : identity | flags;
}

/* An entry is needed only until its packet has made one more round trip. */
#define ORIGINS_MAX 8192
#define ORIGIN_LIFETIME (2 * SECOND)

struct origin_note {
	__u64 written; /* in ns since boot */
	__u64 origin; /* on the receiving node */
	union {
		__u32 link; /* on the sending node: where the packet continues */
		__u32 backend_allowed; /* NOTE_ANSWERED: when the sender's node last allowed the backend, or 0 */
	};
	union {
		__s32 more; /* if the origin asks: how many such datagrams have yet to arrive, less one */
		__u32 needs_backend; /* NOTE_ANSWERED: set if that node must allow it */
	};
};

static __always_inline bool note_expects_asking(const struct origin_note *note)
{
	return origin_asks(note->origin) && note->more >= 0;
}

/* In the cluster field of a key: keeps the notes of other headers apart. */
enum note_space {
	/* Those of sender_questions.h: */
	NOTE_PENDING = 1, /* by tuple. Its link is the packet's, and its origin the destination MAC. */
	NOTE_ANSWERED, /* by tuple */
	NOTE_SILENCE, /* by a node's address: written with the first question since its last answer */
	/* That of backend_confirmation.h, by a backend's address. Its origin is the identity, and more
	 * is set once a renewal is under way. */
	NOTE_CONFIRMED,
	/* That of backend_questions.h: NOTE_PENDING for a SYN-ACK, by its SYN's tuple. */
	NOTE_PENDING_REPLY,
	/* For the L7 proxy, by a connection's translated tuple. Its origin is a sender, or 0 for a node
	 * itself; see ../../localpods.go. */
	NOTE_PROXIED,
	/* That of held_netfilter.h, by an address that a node masquerades with. It is a struct source_note. */
	NOTE_SOURCE,
};

/* By the tuple that a packet has between the nodes. */
struct {
	__uint(type, BPF_MAP_TYPE_LRU_HASH);
	__uint(max_entries, ORIGINS_MAX);
	__type(key, struct nat_tuple);
	__type(value, struct origin_note);
	__uint(pinning, LIBBPF_PIN_BY_NAME);
} origins SEC(".maps");

static __always_inline bool origins_are_used(void)
{
	return chained_cluster && (setting(SETTING_ORIGINS) | setting(SETTING_PEER_CLIENTS));
}

static __always_inline bool senders_are_asked(void)
{
	return setting(SETTING_ORIGINS) & ORIGINS_BY_QUESTION;
}

static __always_inline bool origins_of_own_pods(void)
{
	return setting(SETTING_ORIGINS) & ORIGINS_OF_OWN_PODS;
}

/* Reports whether our pod's packet to an identity may need a tag. */
static __always_inline bool origin_may_matter(__u32 peer)
{
	return !identity_is_reserved(peer) && identity_cluster(peer) == own_cluster ? origins_of_own_pods()
										    : origins_are_used();
}

/* A peer's node applies its pods' egress rules to our backends, whatever our own policies are. */
static __always_inline void origins_use_for_peer(void)
{
	const __u32 index = SETTING_PEER_CLIENTS;
	__u32 *used = bpf_map_lookup_elem(&conn_settings, &index);

	if (used && !*used)
		*used = 1;
}

/* Reports whether the cluster's other nodes must learn an origin. */
static __always_inline bool origin_is_needed(__u64 origin)
{
	const __u32 needs = origin ? setting(SETTING_ORIGINS) : 0;

	if (origin_bits(origin) & ORIGIN_OWN_POD)
		return needs & ORIGINS_OF_OWN_PODS;
	return needs & (origin_is_outsider(origin) ? ORIGINS_OF_OUTSIDERS : ORIGINS_OF_PEERS);
}

static __always_inline __u64 origin_get(const struct __sk_buff *skb)
{
	return origin_make(skb->tc_index, skb->hash);
}

static __always_inline void origin_set(struct __sk_buff *skb, __u64 origin)
{
	if (!origin)
		return;
	bpf_set_hash(skb, origin);
	skb->tc_index = (skb->tc_index & ~ORIGIN_BITS) | origin_bits(origin);
}

/* Removes the tag, so that the hash spreads flows again. A packet from another network
 * namespace may have one too. */
static __always_inline void origin_clear(struct __sk_buff *skb)
{
	if (!(skb->tc_index & ORIGIN_TAGGED))
		return;
	skb->tc_index &= ~ORIGIN_BITS;
	bpf_set_hash_invalid(skb);
}

/* Recognizes most packets that need no origin, without a call. */
static __always_inline bool is_tcp_data(struct __sk_buff *skb, const struct packet *p)
{
	return p->protocol == IPPROTO_TCP && !p->fragment && tcp_lacks_syn(skb, ETH_HLEN + p->header_len);
}

enum origin_packet {
	ORIGIN_LATER = 0, /* it needs no origin */
	ORIGIN_SYN,
	ORIGIN_OTHER, /* a SYN-ACK, an echo request, or any packet of another protocol */
};

/* Fills in a packet's key, which must be zero, and returns an enum origin_packet. */
__noinline int origin_key(struct __sk_buff *skb, const struct packet *p, struct nat_tuple *key)
{
	const __u32 transport = alias_transport(skb), at = transport >> 8;
	__u8 head[TCP_FLAGS + 1];

	if (!p || !key || !transport)
		return ORIGIN_LATER;
	key->src = p->src;
	key->dst = p->dst;
	key->protocol = transport;

	switch (transport & 0xff) {
	case IPPROTO_TCP:
		if (bpf_skb_load_bytes(skb, at, head, sizeof(head)) || !(head[TCP_FLAGS] & TCP_SYN))
			return ORIGIN_LATER;
		__builtin_memcpy(&key->sport, head, 4);
		return head[TCP_FLAGS] & TCP_ACK ? ORIGIN_OTHER : ORIGIN_SYN;
	case IPPROTO_UDP:
	case IPPROTO_SCTP:
		if (bpf_skb_load_bytes(skb, at, head, 4))
			return ORIGIN_LATER;
		__builtin_memcpy(&key->sport, head, 4);
		return ORIGIN_OTHER;
	case IPPROTO_ICMP:
	case IPPROTO_ICMPV6:
		if (bpf_skb_load_bytes(skb, at, head, ICMP_LEN) ||
		    head[0] != (p->version == 4 ? ECHO_REQUEST_V4 : ECHO_REQUEST_V6))
			return ORIGIN_LATER;
		__builtin_memcpy(&key->sport, head + 4, 2); /* the identifier */
		return ORIGIN_OTHER;
	default:
		return ORIGIN_OTHER;
	}
}

/* The inner packet of the primary plugin's overlay would inherit the tag. Its nodes may use other
 * addresses for it than ours, and so look like outsiders. */
static __always_inline bool is_overlay_packet(const struct nat_tuple *key)
{
	const __u16 port = key->protocol == IPPROTO_UDP ? bpf_ntohs(key->dport) : 0;

	return (key->protocol == IPPROTO_IPIP || port == 4789 || port == 6081 || port == 8472) &&
	       setting(SETTING_POD_OVERLAY);
}

/* Tags a packet that still has its source, if it needs an origin. Returns 0. */
__noinline int origin_tag(struct __sk_buff *skb, const struct packet *p, __u32 identity, __u32 bits)
{
	struct nat_tuple key = {};
	const int kind = origin_key(skb, p, &key);
	__u32 word = identity;

	if (kind == ORIGIN_LATER || !p)
		return 0;
	if (identity == IDENTITY_WORLD && is_overlay_packet(&key))
		return 0;

	/* Without a deny rule here, our pods matter only as the backends that reply to a peer. */
	if (identity_cluster(identity) == own_cluster && kind == ORIGIN_SYN && !origins_of_own_pods())
		return 0;

	if (key.protocol != IPPROTO_UDP)
		bits &= ~ORIGIN_ASKS;
	if (kind != ORIGIN_SYN)
		bits |= ORIGIN_FOR_NODES;
	if (identity_cluster(identity) == own_cluster) {
		bits |= ORIGIN_OWN_POD;
		word = (__u32)bpf_ntohs(key.sport) << 16 | (identity & 0xffff);
	} else if (p->version == 4 && (identity == IDENTITY_WORLD || !(bits & ORIGIN_SUSPECTED))) {
		bits |= ORIGIN_ADDRESS;
		word = ip_addr_to_v4(&p->src);
	}

	origin_set(skb, origin_make(bits | ORIGIN_TAGGED, word));
	return 0;
}

/* Adds the note for a packet. Returns false if it needs none. */
__noinline int origin_note_add(struct __sk_buff *skb, const struct packet *p, __u64 origin, __u32 link)
{
	const struct origin_note note = { .written = bpf_ktime_get_coarse_ns(), .origin = origin, .link = link };
	struct nat_tuple key = {};

	return origin_key(skb, p, &key) && !bpf_map_update_elem(&origins, &key, &note, BPF_ANY);
}

/* A note is not deleted on use, because several packets with its tuple may be under way. */
static __always_inline struct origin_note *origin_note_find(struct __sk_buff *skb, const struct packet *p)
{
	struct origin_note *note;
	struct nat_tuple key = {};

	if (!origin_key(skb, p, &key))
		return NULL;
	note = bpf_map_lookup_elem(&origins, &key);
	return note && bpf_ktime_get_coarse_ns() - note->written < ORIGIN_LIFETIME ? note : NULL;
}

/* Adds an asking datagram to the note of an earlier one. Returns false if there is none. They are
 * counted, because a released datagram has the same tuple, and may bring no note. */
__noinline int origin_note_count(struct __sk_buff *skb, const struct packet *p)
{
	struct origin_note *note = origin_note_find(skb, p);

	if (!note || !note_expects_asking(note))
		return false;

	note->written = bpf_ktime_get_coarse_ns();
	__sync_fetch_and_add(&note->more, 1);
	return true;
}

/* Tags a packet with the origin that another node has named. Returns false if there is none. */
__noinline int origin_recall(struct __sk_buff *skb, const struct packet *p)
{
	struct origin_note *note = setting(SETTING_ORIGINS) ? origin_note_find(skb, p) : NULL;
	__u64 origin;

	/* An asking datagram has been counted by an earlier call, and a held one needs no note. */
	if (!note || !note->origin || (origin_bits(origin_get(skb)) & ORIGIN_ASKS))
		return false;

	origin = note->origin;
	if (note_expects_asking(note))
		__sync_fetch_and_add(&note->more, -1);
	else
		origin = origin_without_asking(origin);
	origin_set(skb, origin);
	return true;
}

/* Returns the link on which a returned packet continues, or 0. */
__noinline int origin_link(struct __sk_buff *skb, const struct packet *p)
{
	const struct origin_note *note = origin_note_find(skb, p);

	return note ? note->link : 0;
}
