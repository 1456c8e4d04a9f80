/* Sending on what comes to a node from elsewhere for a service: from clients outside of the cluster, and from pods of other nodes that name this one
 * by its own address. Which backend gets it is natbegin.h's. */
#pragma once

#include "addresses.h"
#include "cut.h"
#include "drops.h"
#include "endpoints.h"
#include "identity.h"
#include "nat.h"
#include "natanswer.h"
#include "natbegin.h"
#include "natpacket.h"
#include "net.h"
#include "nodes.h"
#include "outside.h"
#include "relay.h"
#include "send.h"
#include "toobig.h"

/* What is not to be balanced: this node's stack answers that nobody listens. To an address that is not its own it says nothing. */
static __always_inline int leave(struct __sk_buff *skb, const struct packet *p, __u32 sender, enum drop_reason reason)
{
	return is_own_address(&p->dst) ? node_judge(skb, INGRESS, sender) : drop(skb, reason, INGRESS);
}

/* Pods need no answer to a packet that is too big: theirs are no larger than what gets to this node, and connections begin with segments that
 * get on from here. */
static __always_inline int to_other_node(struct __sk_buff *skb, const struct packet *p, const struct nat_packet *n, bool tunneled, __u32 sender,
					 const struct nat_tuple *to)
{
	const struct address *address = address_lookup(&to->dst);
	const struct node *node;
	bool known = true;
	enum fit fit;
	__u32 room;

	if (!address || address->kind != ADDRESS_REMOTE)
		return drop(skb, DROP_NO_ENDPOINT, INGRESS);
	node = node_lookup(&address->tunnel);
	if (!node)
		return drop(skb, DROP_NO_NODE, INGRESS);
	fit = packet_fit(skb, p, node);
	/* A first fragment may begin a connection, so it needs room for the client's address. */
	room = node->mtu - (p->version == 6 && n->ports ? sizeof(struct client_trailer) : 0);
	if ((fit == FIT_NOT || (fit == FIT && skb->len - ETH_HLEN > room)) && !tunneled && may_be_cut(skb, p)) {
		if (!cut(skb, p, room))
			return TC_ACT_SHOT; /* Its pieces have taken its place, so it counts as no drop. */
		return drop(skb, DROP_TOO_BIG, INGRESS);
	}
	if (fit == FIT_NOT) {
		note_drop(skb, DROP_TOO_BIG, INGRESS);
		return !tunneled && too_big_answer(skb, p, node) ? bpf_redirect(skb->ifindex, 0) : TC_ACT_SHOT;
	}
	/* As for a proxy, there are two flows: from the client to this node, and from here to the backend. */
	flow_received(skb, IDENTITY_HOST, sender);
	/* A node may speak for the pods of its own cluster alone. The address of
	 * another client from the tunnel would pass for an external one. */
	if (identity_cluster(sender) != own_cluster || !is_pod_side(&to->src)) {
		sender = IDENTITY_WORLD;
		known = !tunneled;
	}
	/* The new source MAC also does what nat_turn_back is for. */
	if (nat_translate(skb, n, to) || client_write(skb, &n->tuple.src, known, node->mtu))
		return drop(skb, DROP_MALFORMED, INGRESS);
	if (address->owner != own_cluster)
		flow_note_leaving(skb, p, sender, address->identity);
	if (will_be_sent(p, node))
		flow_sent(skb, sender, address->identity);
	addressee_set(skb, node, address->identity);
	return send_to_node(skb, p, node, sender, fit, INGRESS);
}

static __always_inline int to_backend(struct __sk_buff *skb, const struct packet *p, const struct nat_packet *n, bool tunneled, __u32 sender,
				      const struct nat_tuple *to)
{
	const struct endpoint *ep = endpoint_lookup(&to->dst);

	if (!ep && !is_own_address(&to->dst))
		return to_other_node(skb, p, n, tunneled, sender, to);
	if (nat_translate(skb, n, to))
		return drop(skb, DROP_MALFORMED, INGRESS);
	return ep ? endpoint_deliver(skb, p, ep, sender, INGRESS) : forwarded(skb, INGRESS, PASS);
}

/* Sends a packet that is for a service on to a backend, in the name of its sender, and says what is to become of it: of one that has come
 * through the tunnel, the answers go back there. Returns false for any other packet. */
static __always_inline bool balance(struct __sk_buff *skb, const struct packet *p, bool tunneled, __u32 sender, int *verdict)
{
	struct nat_work *work = nat_work_of_cpu();
	const struct frontend *frontend;
	struct nat_packet *n;
	struct nat *client;
	enum nat_kind kind;
	int reason;

	*verdict = PASS;
	if (!work)
		return false;
	n = &work->packet;
	work->link = tunneled ? 0 : skb->ifindex;
	kind = nat_parse(skb, p, work);
	if (kind == NAT_LOST && tunneled) {
		*verdict = drop(skb, DROP_FRAGMENT, INGRESS);
		return true;
	}
	if (kind == NAT_LOST && early_keep(skb, p, &work->fragment)) {
		*verdict = bpf_redirect(skb->ifindex, BPF_F_INGRESS);
		return true;
	}
	if (kind != NAT_PACKET)
		return false;
	frontend = outside_lookup(&n->tuple.dst, n->tuple.dport, n->tuple.protocol);
	if (!frontend)
		return false;
	if (p->fragment && !tunneled && n->ports && work->fragment.early) {
		early_release(skb, &work->fragment.key);
		*verdict = TC_ACT_SHOT; /* It comes again. */
		return true;
	}
	client = bpf_map_lookup_elem(&nat, &n->tuple);
	if (is_for_own(client))
		return false;
	if (find(skb, frontend, n, client, &work->to, work->link)) {
		*verdict = to_backend(skb, p, n, tunneled, sender, &work->to);
		return true;
	}
	if (n->quoted)
		return false;
	if (!n->ports) {
		*verdict = drop(skb, DROP_FRAGMENT, INGRESS);
		return true;
	}
	if (n->tuple.protocol == IPPROTO_TCP && !is_syn(n))
		reason = DROP_NO_CONNECTION;
	else
		reason = nat_begin(frontend, tunneled);
	if (reason == DROP_NO_CONNECTION || reason == DROP_NO_BACKEND)
		*verdict = leave(skb, p, sender, reason);
	else if (reason)
		*verdict = drop(skb, reason, INGRESS);
	else
		*verdict = to_backend(skb, p, n, tunneled, sender, &work->to);
	return true;
}
