/* The NAT table for connections from outside the cluster, and for those of nat_pods.h.
 *
 * A connection has a forward entry, keyed by the client's packets, and a reverse entry,
 * keyed by the backend's replies. Each holds the translated tuple, and either can be
 * derived from the other. A local backend sees the client's address. For a remote one,
 * the source becomes this node's pod-side address with an allocated port, so that
 * replies return to this node. ICMP errors are matched and translated by the packet
 * that they quote. */
#pragma once

#include "net.h"

/* Two entries per connection. Preallocated like every LRU map: about 20 MiB. The
 * connections that have been idle the longest are evicted. */
#define NAT_MAX (128 * 1024)

struct nat_tuple {
	struct ip_addr src;
	struct ip_addr dst;
	__be16 sport;
	__be16 dport;
	__u8 protocol; /* IPPROTO_TCP or IPPROTO_UDP */
	__u8 cluster; /* enum nat_space */
	__u8 pad[2];
};

/* Keeps the table's users apart. */
enum nat_space {
	NAT_EXTERNAL = CLUSTER_MESH,
	NAT_SCOPED_REPLIES = 0xfc, /* keys only; see peer_scope_host.h */
	NAT_TUNNEL_ARRIVALS = 0xfd, /* keys only; see cluster_tunnel.h */
	NAT_POD_REPLIES, /* reverse entries */
	NAT_POD_REQUESTS, /* forward entries */
};

enum nat_state {
	NAT_ANSWERED = 1, /* the backend has replied */
	NAT_CLIENT_CLOSED = 2, /* the client has sent a FIN */
	NAT_BACKEND_CLOSED = 4, /* the backend has sent a FIN */
	NAT_RESET = 8, /* either side has sent a RST */
	NAT_TUNNELED = 16, /* the client has come through the tunnel */
	NAT_OWN = 32, /* not an external connection: a reply to the host, which sent from a frontend's port */
	NAT_DELEGATED = 64, /* left to kube-proxy or Cilium; only a forward entry, whose seen is a time */
};

/* The state's bits above these flags hold the time of the backend's last packet, in
 * units of 2^30 ns since boot. They wrap around after 208 days. */
#define NAT_FLAG_BITS 8
#define NAT_REPLY_TIME_SHIFT 30

struct nat {
	struct nat_tuple to; /* the translated tuple */
	/* Forward entry: the backend's number. Reverse entry: the index of the client's
	 * ingress interface, or 0 for the underlay interface. */
	__u32 backend;
	__u32 state; /* enum nat_state; in the reverse entry */
	/* Reverse entry: the time of the connection's last packet, in ns since boot,
	 * accurate to NAT_TICK. Forward TCP entry: the sequence and acknowledgment
	 * numbers of the client's last ACK, as in the header. The agent needs them to
	 * reset an idle client; see ../../resetexternal.go. */
	__u64 seen;
};

struct {
	__uint(type, BPF_MAP_TYPE_LRU_HASH);
	__uint(max_entries, NAT_MAX);
	__type(key, struct nat_tuple);
	__type(value, struct nat);
	__uint(pinning, LIBBPF_PIN_BY_NAME);
} nat SEC(".maps");

#define NAT_TICK SECOND

/* The idle time, in ns, after which a connection's tuple may be reused. Until that
 * happens, the connection keeps working. */
#define NAT_IDLE_CLOSED (10 * SECOND)
#define NAT_IDLE_UNANSWERED (60 * SECOND)
#define NAT_IDLE_UDP (120 * SECOND)
#define NAT_IDLE_TCP (6 * 3600 * SECOND)

/* Sets *r to the tuple of t's replies. They must not overlap. Returning the tuple would
 * cost each caller a temporary on the stack. */
static __always_inline void nat_tuple_reverse(struct nat_tuple *r, const struct nat_tuple *t)
{
	r->src = t->dst;
	r->dst = t->src;
	r->sport = t->dport;
	r->dport = t->sport;
	r->protocol = t->protocol;
	r->cluster = t->cluster;
	r->pad[0] = r->pad[1] = 0;
}

static __always_inline bool nat_tuple_equal(const struct nat_tuple *a, const struct nat_tuple *b)
{
	return ip_addr_equal(&a->src, &b->src) && ip_addr_equal(&a->dst, &b->dst) && a->sport == b->sport &&
	       a->dport == b->dport && a->protocol == b->protocol;
}

static __always_inline bool nat_tuple_is_reverse(const struct nat_tuple *a, const struct nat_tuple *b)
{
	return ip_addr_equal(&a->src, &b->dst) && ip_addr_equal(&a->dst, &b->src) && a->sport == b->dport &&
	       a->dport == b->sport && a->protocol == b->protocol;
}

static __always_inline bool nat_is_closed(const struct nat *reverse)
{
	const __u32 both = NAT_CLIENT_CLOSED | NAT_BACKEND_CLOSED;

	return (reverse->state & NAT_RESET) || (reverse->state & both) == both;
}

/* Reports whether the backend has sent nothing for one to two seconds, or ever. */
static __always_inline bool nat_is_silent(const struct nat *reverse)
{
	const __u32 now = bpf_ktime_get_coarse_ns() >> NAT_REPLY_TIME_SHIFT;

	return !(reverse->state & NAT_ANSWERED) ||
	       (now - (reverse->state >> NAT_FLAG_BITS)) << NAT_FLAG_BITS >= 2 << NAT_FLAG_BITS;
}

/* Reports whether a connection's tuple may be reused. */
static __always_inline bool nat_is_expired(const struct nat *reverse)
{
	const __u64 idle = bpf_ktime_get_coarse_ns() - reverse->seen;

	if (nat_is_closed(reverse))
		return idle >= NAT_IDLE_CLOSED;
	if (reverse->to.protocol == IPPROTO_UDP)
		return idle >= NAT_IDLE_UDP;
	return idle >= (reverse->state & NAT_ANSWERED ? NAT_IDLE_TCP : NAT_IDLE_UNANSWERED);
}
