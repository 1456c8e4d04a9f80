/* Load balancing for packets that leave a pod with a Service's address, which no socket
 * hook has seen: those of sandboxed pods, virtual machines, routers and sidecars. It also
 * translates the connections that have moved to another backend; see attempts.h.
 *
 * The destination is translated first on the way out, and the reply's source last on
 * the way in. So policies, flows and the tunnel see what they would on the socket path.
 * The pod keeps its source IP, unless it is its own backend: then it sees the Service's. */
#pragma once

#include "conn_ledger.h"
#include "drops.h"
#include "endpoints.h"
#include "l7.h"
#include "local_redirects.h"
#include "nat.h"
#include "nat_conntrack.h"
#include "nat_entries.h"
#include "nat_packet.h"
#include "net.h"
#include "policy_sockets.h"
#include "services.h"

/* What to do with a pod's packet. These functions work on the packet that nat_read has
 * parsed. pod_balance calls them in turn, so that their frames do not add up. */
enum pod_nat {
	POD_NAT_UNCHANGED = 0,
	POD_NAT_TRANSLATE, /* to work->to */
	POD_NAT_HAIRPIN, /* likewise, and it is the pod's reply to itself */
	POD_NAT_CREATE, /* it opens a connection to work->frontend */
	POD_NAT_MOVE, /* it opens a direct connection, which needs another port */
	POD_NAT_DISCARD, /* see nat_withholds */
	POD_NAT_REFUSE, /* see nat_refuses */
};

/* Copies the frontend that the packet is for to work->frontend. Returns 0 if there is none. */
__noinline int pod_nat_find_frontend(__u32 link)
{
	struct nat_work *work = nat_scratch();
	const struct frontend *f;
	struct nat_tuple *t;

	if (!work)
		return false;
	t = &work->packet.tuple;
	t->cluster = NAT_POD_REQUESTS;
	work->link = 0;
	f = frontend_for_pod(&t->src, &t->dst, t->dport, t->protocol);
	if (!f || ((f->flags & FRONTEND_POLICY_ONLY) && !policy_needs_backend(LINK_AS_NAMESPACE(link))))
		return false;
	work->frontend = *f;
	return true;
}

/* Checks a new connection to an address that is no Service's. Its replies must not be taken
 * for those of a translated connection to the same backend, so one of the two gives way. */
static __always_inline enum pod_nat pod_nat_direct(struct nat_work *work)
{
	const struct nat_tuple *t = &work->packet.tuple;
	const struct nat *other;

	nat_tuple_reverse(&work->to, t);
	work->to.cluster = NAT_POD_REPLIES;
	other = nat_lookup(&work->to);
	if (!other)
		return POD_NAT_UNCHANGED;
	if (!nat_is_closed(other) && !nat_is_expired(other))
		return POD_NAT_MOVE;
	nat_forget(&work->to);
	return POD_NAT_UNCHANGED;
}

/* Finds the translation of a pod's reply to itself. Its reply to another pod of the node has an
 * entry too, but must keep its source until the policies of both have seen it. */
static __always_inline bool pod_nat_hairpin(struct nat_work *work)
{
	struct nat *reverse;

	work->to = work->packet.tuple;
	work->to.cluster = NAT_POD_REPLIES;
	reverse = nat_lookup(&work->to);
	if (!reverse || is_syn(&work->packet) || !ip_addr_equal(&reverse->to.dst, &work->packet.tuple.src))
		return false;
	nat_touch(reverse, &work->packet, false);
	work->to = reverse->to;
	return true;
}

/* Returns an enum pod_nat. has_frontend is the result of pod_nat_find_frontend. */
__noinline int pod_nat_track(struct __sk_buff *skb, __u32 has_frontend)
{
	struct nat_work *work = nat_scratch();
	const struct nat_packet *n;
	const struct frontend *f;
	struct nat *client;

	if (!work)
		return POD_NAT_UNCHANGED;
	n = &work->packet;
	f = has_frontend ? &work->frontend : NULL;
	OPAQUE(f);
	client = nat_lookup(&n->tuple);
	if (nat_refuses(n, client))
		return POD_NAT_REFUSE;
	if (nat_stays_delegated(f, n, client))
		return POD_NAT_UNCHANGED;
	if (nat_continue(skb, f, work, client))
		return POD_NAT_TRANSLATE;
	if (nat_withholds(work))
		return POD_NAT_DISCARD;
	if (client)
		nat_forget(&n->tuple);
	if (!f && pod_nat_hairpin(work))
		return POD_NAT_HAIRPIN;
	if (n->quoted || !n->ports || (n->tuple.protocol == IPPROTO_TCP && !is_syn(n)))
		return POD_NAT_UNCHANGED;
	if (!f)
		return pod_nat_direct(work);
	return l7_accepts(f, &n->tuple.dst, n->tuple.protocol) ? POD_NAT_UNCHANGED : POD_NAT_CREATE;
}

/* Reports whether the pod with an interface may have entries in the NAT table. */
__noinline int pod_nat_is_used(__u32 link)
{
	for (int i = 0; i < CONN_SEGMENTS; i++) {
		const __u32 index = (CONN_NAT * CONN_SEGMENTS + i) * CONN_HOLDERS + conn_holder_of_link(link);
		const struct conn_holder *holder = bpf_map_lookup_elem(&conn_holders, &index);

		if (holder && holder->slots)
			return true;
	}
	return false;
}

/* Spares a pod's packets the NAT lookups again, once its last entry has gone. The second look
 * catches an entry that another CPU has added meanwhile, and for which it has found the flag set. */
static __always_inline void pod_nat_retire(const struct endpoint *ep)
{
	if (!(ep->flags & ENDPOINT_NAT) || pod_nat_is_used(ep->ifindex))
		return;
	((struct endpoint *)ep)->flags &= ~ENDPOINT_NAT;
	if (pod_nat_is_used(ep->ifindex))
		endpoint_set_flag(ep, ENDPOINT_NAT);
}
