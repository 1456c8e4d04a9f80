/* The connections of pods with a policy: their entries and lifetime. */
#pragma once

#include "conn_ledger.h"
#include "conn_table.h"
#include "conn_tuple.h"
#include "drops.h"
#include "lazy_map.h"
#include "nat.h"
#include "nat_packet.h"
#include "net.h"
#include "policy_rules.h"
#include "protocols.h"

#define CONNECTIONS_MAX (128 * 1024)

/* What a connection needs to count as open. One that we see in one direction only never
 * does, since we could miss its end. */
enum opening {
	AWAITS_REPLY = 1,
	AWAITS_CLIENT, /* The source of an incoming SYN may be forged. */
};

/* A connection has a host address, but is not the host's. */
#define MASQUERADED_BY_HOST 1

struct connection {
	struct question question;
	__u64 set; /* the rule set of the cached verdict */
	__u64 judged; /* time of the verdict, in ns since boot, plus JUDGED_FLAGS */
	__u64 allowed; /* when it was last allowed, as a conn_stamp */
	__u8 verdict;
	/* Bytes and not bits, because two CPUs write them. They are 0 if unknown. */
	__u8 opening; /* enum opening, or 0 */
	__u8 closed[2]; /* the TCP_FIN and TCP_RST of the client, and of the server */
	/* MASQUERADED_BY_HOST, or the pod behind an incoming connection as a sender; see policy_origins.h. */
	__u32 masqueraded;
};

/* The connection was allowed by a rule that requires authentication. It is a bit of
 * the time, because the pinned maps have no spare field. */
#define JUDGED_AUTHENTICATED (1ULL << 63)
/* Likewise: the connection is known to be open until its closed bytes say otherwise. */
#define JUDGED_TRACKED (1ULL << 62)
#define JUDGED_FLAGS (JUDGED_AUTHENTICATED | JUDGED_TRACKED)

static __always_inline bool requires_authentication(const struct connection *c)
{
	return c->judged & JUDGED_AUTHENTICATED;
}

/* Keyed by the tuple of the pod's outgoing packets. */
LAZY_MAP(policy_conns, BPF_MAP_TYPE_LRU_HASH, 0, CONNECTIONS_MAX, struct link_tuple, struct connection);

CONN_EXTENSIONS(conn_more_policy, struct link_tuple, struct connection);

static __always_inline struct connection *connection_lookup(const struct link_tuple *key)
{
	return conn_lookup(lazy_map(&policy_conns_slot), &conn_more_policy, key);
}

/* Sets the state of a connection for which a packet has no entry. */
static __always_inline void connection_begin(struct connection *c, const struct nat_packet *n)
{
	c->opening = is_syn(n) || n->tuple.protocol != IPPROTO_TCP ? AWAITS_REPLY : 0;
	c->judged = c->opening ? JUDGED_TRACKED : 0;
	c->closed[false] = c->closed[true] = 0;
}

/* Makes a pod's datagrams ask for their backend again, after a reply has named a denied one; see
 * held_datagrams.h. Only a flow that is older than the rule or the backend has stopped asking. */
static __always_inline void connection_ask_again(struct connection *c)
{
	if (c->question.direction == EGRESS && c->question.protocol == IPPROTO_UDP) {
		c->opening = AWAITS_REPLY;
		c->closed[false] = 0;
	}
}

/* Updates a connection's state for an allowed packet. */
static __always_inline void connection_touch(struct connection *c, const struct nat_packet *n, bool reply)
{
	__u8 *closed = reply ? &c->closed[true] : &c->closed[false];

	if (n->quoted || !n->ports)
		return;
	if (c->opening == AWAITS_REPLY && reply)
		c->opening = n->tuple.protocol == IPPROTO_TCP && c->question.direction == INGRESS ? AWAITS_CLIENT : 0;
	else if (c->opening == AWAITS_CLIENT && !reply && !(n->flags & TCP_SYN))
		c->opening = 0;
	if (n->flags & (TCP_FIN | TCP_RST))
		*closed |= n->flags & (TCP_FIN | TCP_RST);
	else if (*closed & TCP_RST)
		*closed &= ~TCP_RST; /* It was not really this end's. */
}

static __always_inline enum conn_phase connection_phase(const struct connection *c, __u8 protocol)
{
	const __u8 either = c->closed[false] | c->closed[true];

	if (protocol != IPPROTO_TCP)
		return c->opening ? CONN_PENDING : CONN_EXCHANGE;
	if ((either & TCP_RST) || (c->closed[false] & c->closed[true]))
		return CONN_CLOSED;
	if (c->opening)
		return CONN_PENDING;
	/* Nothing passes on a denied connection, not even its end. */
	if (!(c->judged & JUDGED_TRACKED) || (c->verdict == VERDICT_DENY && c->masqueraded != MASQUERADED_BY_HOST))
		return CONN_UNKNOWN;
	return either ? CONN_HALF_CLOSED : CONN_OPEN;
}

static __always_inline const struct ip_addr *connection_client(const struct connection *c, const struct ip_addr *pod)
{
	return c->question.direction == EGRESS ? pod : &c->question.peer.address;
}

__noinline int connection_inspect(void)
{
	struct conn_work *w = conn_scratch();
	const struct connection *c = w ? connection_lookup(&w->view.key) : NULL;

	if (!c)
		return CONN_GONE;
	w->view.client = *connection_client(c, &w->view.key.tuple.src);
	w->view.seen = c->allowed;
	w->view.slot = c->allowed & CONN_SLOT_MASK;
	return connection_phase(c, w->view.key.tuple.protocol);
}

__noinline int connection_remove(void)
{
	const struct conn_work *w = conn_scratch();

	if (w)
		conn_delete(lazy_map(&policy_conns_slot), &conn_more_policy, &w->view.key);
	return 0;
}

CONN_ADMISSION(connection, CONN_POLICY)

/* Adds or replaces a connection. Returns false if there is no room. */
__noinline int connection_add(const struct link_tuple *key, const struct connection *c, __u32 holder)
{
	struct connection entry; /* Linux 6.1 rejects a global function's argument as a map value. */
	struct conn_work *w;

	if (!key || !c || !connection_reserve(holder) || !(w = conn_scratch()))
		return false;
	w->view.key = *key;
	entry = *c;
	entry.allowed = conn_stamp(w->now, w->slot);
	if (conn_commit(conn_store(lazy_map(&policy_conns_slot), &conn_more_policy, conn_segment(w), &w->view.key,
				   &entry, BPF_ANY)))
		return true;
	conn_count_rejection(CONN_POLICY); /* An extension is out of memory. */
	return false;
}

/* Returns the phase of the connection through a Service that a pod has opened in packets.
 * Its socket, if it has one, is not connected to the backend. */
__noinline int translation_phase(const struct nat_tuple *out)
{
	const struct nat *reverse;
	struct nat_tuple key;

	if (!out)
		return CONN_GONE;
	nat_tuple_reverse(&key, out);
	key.cluster = NAT_POD_REPLIES;
	reverse = nat_lookup(&key);
	return reverse ? nat_phase(reverse) : CONN_GONE;
}
