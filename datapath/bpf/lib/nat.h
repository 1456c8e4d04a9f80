/* The NAT table for connections from outside the cluster, and for those of nat_pods.h.
 *
 * A connection has a forward entry, keyed by the client's packets, and a reverse entry,
 * keyed by the backend's replies. Each holds the translated tuple, and either can be
 * derived from the other. A local backend sees the client's address, except as in
 * peer_clients.h. For a remote one, the source becomes this node's pod-side address with
 * an allocated port, so that replies return to this node. ICMP errors are matched and
 * translated by the packet that they quote. */
#pragma once

#include "conn_table.h"
#include "conn_tuple.h"
#include "lazy_map.h"
#include "net.h"

/* Two entries per connection. Preallocated like every LRU map: about 20 MiB. */
#define NAT_MAX (128 * 1024)

/* Keeps the table's users apart. */
enum nat_space {
	NAT_EXTERNAL = CLUSTER_MESH,
	NAT_HOST_REPLIES = 0xfc, /* untranslated; see host_access.h */
	NAT_TUNNEL_ARRIVALS = 0xfd, /* untranslated; see cluster_tunnel.h, foreign_nat.h, handover.h and returned_flows.h */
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
	NAT_OPENING = 128, /* until the client has responded to the backend's reply */
};

/* The state's next bits hold the time of the backend's last packet, in units of 2^30 ns
 * since boot. They wrap around after 104 days. */
#define NAT_FLAG_BITS 8
#define NAT_REPLY_TIME_MASK 0x7fffff
#define NAT_REPLY_TIME_SHIFT 30
/* That packet came without the tunnel; see native_forward. */
#define NAT_NATIVE (1U << 31)

/* The ingress interface of a client in the host's network; see udp_host_stand_ins.h. */
#define NAT_LINK_HOST 0xffffffff

/* A bit of skb->tc_index, next to NO_PEER_REQUEST. Several programs may see a host's request or a
 * pod's reply, and only the first may translate its ports. */
#define PORTS_TRANSLATED 0x2000

struct nat {
	struct nat_tuple to; /* the translated tuple */
	/* Forward entry: the backend's number. Reverse entry: the index of the client's
	 * ingress interface, or 0 for the underlay interface. */
	__u32 backend;
	__u32 state; /* enum nat_state; in the reverse entry */
	/* Reverse entry: the time of the connection's last packet, in ns since boot,
	 * accurate to NAT_TICK, as a conn_stamp. Forward TCP entry: the sequence and
	 * acknowledgment numbers of the client's last ACK, as in the header. The agent
	 * needs them to reset an idle client; see ../../resetexternal.go. */
	__u64 seen;
};

LAZY_MAP(nat, BPF_MAP_TYPE_LRU_HASH, 0, NAT_MAX, struct nat_tuple, struct nat);

CONN_EXTENSIONS(conn_more_nat, struct nat_tuple, struct nat);

#define NAT_TICK (SECOND / 8)

/* The priority of a translated reply or a masqueraded packet until it leaves the node,
 * which exempts it from a second lookup. Pods cannot forge it, because the kernel
 * clears their packets' priority. */
#define REPLY_TAG 0xca000001

static __always_inline struct nat *nat_lookup(const struct nat_tuple *key)
{
	return conn_lookup(lazy_map(&nat_slot), &conn_more_nat, key);
}

static __always_inline void nat_delete(const struct nat_tuple *key)
{
	conn_delete(lazy_map(&nat_slot), &conn_more_nat, key);
}

/* Like conn_store. */
static __always_inline bool nat_store(__u32 segment, const void *key, const struct nat *entry, __u64 flags)
{
	return conn_store(lazy_map(&nat_slot), &conn_more_nat, segment, key, entry, flags);
}

static __always_inline bool nat_is_closed(const struct nat *reverse)
{
	const __u32 both = NAT_CLIENT_CLOSED | NAT_BACKEND_CLOSED;

	return (reverse->state & NAT_RESET) || (reverse->state & both) == both;
}

/* The backend has another connection with the translated tuple; see nat_track_reply.
 * No bit is free, but this one is otherwise set only together with NAT_ANSWERED. */
#define NAT_CONTESTED NAT_BACKEND_CLOSED

static __always_inline bool nat_is_contested(const struct nat *reverse)
{
	return (reverse->state & (NAT_ANSWERED | NAT_CONTESTED)) == NAT_CONTESTED;
}

/* In a forward TCP entry: the agent has ended the connection, although its backend is
 * alive; see ../../resetactive.go. Such an entry has no other use for this bit. */
#define NAT_REVOKED NAT_BACKEND_CLOSED

static __always_inline bool nat_is_revoked(const struct nat *client)
{
	return (client->state & (NAT_ANSWERED | NAT_REVOKED)) == NAT_REVOKED;
}

/* Reports whether the backend has sent nothing for one to two seconds, or ever. */
static __always_inline bool nat_is_silent(const struct nat *reverse)
{
	const __u32 now = bpf_ktime_get_coarse_ns() >> NAT_REPLY_TIME_SHIFT;

	return !(reverse->state & NAT_ANSWERED) ||
	       ((now - (reverse->state >> NAT_FLAG_BITS)) & NAT_REPLY_TIME_MASK) >= 2;
}

static __always_inline enum conn_phase nat_phase(const struct nat *reverse)
{
	const __u32 state = reverse->state;

	if (!reverse->to.protocol)
		return CONN_UNKNOWN; /* See nat_track_single. */
	if (reverse->to.protocol != IPPROTO_TCP)
		return state & (NAT_ANSWERED | NAT_OWN | NAT_DELEGATED) ? CONN_EXCHANGE : CONN_PENDING;
	if (nat_is_closed(reverse))
		return CONN_CLOSED;
	if (state & NAT_OPENING)
		return CONN_PENDING;
	/* We see only its client's packets, and it normally works without its entry. */
	if (state & NAT_DELEGATED)
		return state & NAT_CLIENT_CLOSED ? CONN_CLOSED : CONN_UNKNOWN;
	if (!(state & NAT_ANSWERED))
		return CONN_PENDING;
	return state & (NAT_CLIENT_CLOSED | NAT_BACKEND_CLOSED) ? CONN_HALF_CLOSED : CONN_OPEN;
}

static __always_inline bool nat_is_expired(const struct nat *reverse)
{
	return conn_is_expired(nat_phase(reverse), reverse->to.protocol, reverse->seen, bpf_ktime_get_coarse_ns());
}
