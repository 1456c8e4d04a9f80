/* Forwards packets for node ports and external IPs to their backends. They come from
 * external clients, or from other nodes' pods that connect to this node's address.
 * nat_conntrack.h chooses the backend. */
#pragma once

#include "addresses.h"
#include "backend_questions.h"
#include "cilium_ports.h"
#include "client_relay.h"
#include "client_tag.h"
#include "deliver.h"
#include "drops.h"
#include "endpoints.h"
#include "expected_identity.h"
#include "external_frontends.h"
#include "flow_stats.h"
#include "flow_track.h"
#include "held_datagrams.h"
#include "host_addresses.h"
#include "identity.h"
#include "l7.h"
#include "masquerade_conntrack.h"
#include "masquerade_table.h"
#include "nat.h"
#include "nat_conntrack.h"
#include "nat_packet.h"
#include "native.h"
#include "native_send.h"
#include "net.h"
#include "nodes.h"
#include "origins.h"
#include "peer_clients.h"
#include "peer_scope.h"
#include "pmtu.h"
#include "pod_side.h"
#include "policy_call.h"
#include "refragment.h"
#include "reject.h"
#include "send.h"
#include "sender_questions.h"
#include "services.h"
#include "socket_backends.h"
#include "verdict.h"

/* No link limits a packet that is redirected into a pod. */
#define LOCAL_MTU 9216

/* Sends a response the way that its request came. The tag takes it past to_outside, which would
 * drop it if the client is a peer's pod that has used its own network. */
static __always_inline int return_to_client(struct __sk_buff *skb, bool tunneled)
{
	if (tunneled)
		return reject_through_tunnel(skb, IDENTITY_REMOTE_NODE);
	skb->priority = REPLY_TAG;
	return bpf_redirect(skb->ifindex, 0);
}

/* Counts a packet that gets no connection, and tells its client. */
static __always_inline int reject_client(struct __sk_buff *skb, bool tunneled, enum drop_reason reason)
{
	record_drop(skb, reason, INGRESS);
	if (!reject_packet(skb))
		return TC_ACT_SHOT;
	return return_to_client(skb, tunneled);
}

/* Reports whether the client of an expired connection may learn that the frontend exists. */
static __always_inline bool may_reset(const struct frontend *f, const struct nat_packet *n)
{
	return !(f->flags & FRONTEND_SOURCES) || nat_source_is_admitted(&n->tuple);
}

/* Returns the pod that is behind the source of the external packet in the scratch space, as a sender
 * to which only deny rules apply, or 0; see sender_questions.h. */
__noinline int take_asked_sender(struct __sk_buff *skb)
{
	const struct nat_work *work = nat_scratch();
	const __u32 pod = senders_are_asked() ? origin_sender(origin_get(skb)) : 0;
	const struct address *source;

	if (!work || !pod)
		return 0;
	origin_clear(skb);

	/* A chained cluster's own pods are tagged for their addresses. */
	source = address_lookup(&work->packet.tuple.src);
	return source && source->owner == chained_cluster && !identity_is_reserved(source->identity) ? 0 : pod | SENDER_FLAGS;
}

/* Like take_asked_sender, for a backend's node. That must understand such a sender, and learns of no
 * pod that a scope hides from it. */
__noinline int asked_sender_for(struct __sk_buff *skb, const struct node *node)
{
	const __u32 pod = node && asked_entry_at(&node->address) ? take_asked_sender(skb) : 0;

	return node && identity_cluster(pod) == own_cluster && scope_hides(node->cluster, identity_of(pod)) ? 0 : pod;
}

/* Tells the proxy who is behind an external SYN in the scratch space, if its source is asked. Returns 0. */
__noinline int note_proxied_sender(struct __sk_buff *skb)
{
	struct nat_work *work = nat_scratch();

	if (!work || !l7_has_address(&work->to.dst) || !asked_entry_at(&work->to.src))
		return 0;

	work->key = work->to;
	question_note_add(work, NOTE_PROXIED, (__u32)take_asked_sender(skb), 0);
	return 0;
}

/* Returns the length of what follows an external packet in the tunnel. */
static __always_inline __u32 trailer_len(const struct __sk_buff *skb, const struct packet *p)
{
	if (origin_get(skb))
		return sizeof(struct pod_trailer);
	return p->version == 6 ? sizeof(struct client_trailer) : 0;
}

/* Sends a packet to a backend on another node. */
static __always_inline int to_remote_backend(struct __sk_buff *skb, const struct packet *p, const struct nat_packet *n,
					     bool tunneled, __u32 sender, const struct nat_tuple *to)
{
	const struct address *address = address_lookup(&to->dst);
	const struct node *node;
	__u32 peer_pod = 0;
	bool known = true;
	enum fit fit;
	__u32 room;
	int verdict;

	if (!address || address->kind != ADDRESS_REMOTE)
		return drop(skb, DROP_NO_ENDPOINT, INGRESS);
	node = node_lookup(&address->tunnel);
	if (!node)
		return drop(skb, DROP_NO_NODE, INGRESS);
	if (identity_cluster(sender) == own_cluster && scope_hides(node->cluster, sender))
		return drop(skb, DROP_SCOPE_SOURCE, INGRESS);
	fit = packet_fit(skb, p, node);
	/* A first fragment may begin a connection, so it needs room for the client's address. */
	room = node->mtu - (n->ports ? trailer_len(skb, p) : 0);
	if ((fit == FIT_TOO_BIG || (fit == FIT_WHOLE && skb->len - ETH_HLEN > room)) && !tunneled &&
	    can_fragment(skb, p)) {
		if (!refragment(skb, p, room))
			return TC_ACT_SHOT; /* Replaced by its fragments, so not counted as a drop. */
		return drop(skb, DROP_TOO_BIG, INGRESS);
	}
	if (fit == FIT_TOO_BIG) {
		record_drop(skb, DROP_TOO_BIG, INGRESS);
		if ((tunneled && !nat_read(skb)) || !too_big_reply(skb, p, node))
			return TC_ACT_SHOT;
		return return_to_client(skb, tunneled);
	}
	/* As for a proxy, there are two flows: from the client to this node, and from
	 * here to the backend. */
	flow_received(skb, IDENTITY_HOST, sender);
	/* A VNI may only have pod identities of its node's cluster, so a tag names a peer's
	 * pod. The address of any other client from the tunnel is withheld, since it would
	 * pass for an external one. */
	if (is_peer_pod(sender))
		peer_pod = sender;
	else if (!tunneled && origin_get(skb))
		peer_pod = asked_sender_for(skb, node);
	if (identity_cluster(sender) != own_cluster || !is_pod_side(&to->src)) {
		sender = IDENTITY_WORLD;
		known = !tunneled;
	}
	if (nat_translate(skb, n, to))
		return drop(skb, DROP_MALFORMED, INGRESS);
	if (native_ifindex && !tunneled && !peer_pod && n->native && (verdict = native_forward(skb)) != PASS)
		return verdict;

	/* The new source MAC makes nat_replace_source_mac unnecessary. */
	if (peer_pod ? pod_tag_write(skb, node, peer_pod, &n->tuple.src, 0)
		     : client_write(skb, &n->tuple.src, known, node->mtu))
		return drop(skb, DROP_MALFORMED, INGRESS);
	if (address->owner != own_cluster)
		flow_stats_add_leaving(skb, p, sender, address->identity);
	if (can_send(p, node))
		flow_sent(skb, sender, address->identity);
	expected_identity_set(skb, node, n->tuple.protocol == IPPROTO_UDP || is_syn(n) ? backend_identity(&to->dst) : 0,
			      address->identity);
	return send_to_node(skb, p, node, sender, fit, INGRESS);
}

/* Translates a packet and forwards it. serves is false for a reply to a masqueraded pod. */
static __always_inline int to_backend(struct __sk_buff *skb, const struct packet *p, const struct nat_packet *n,
				      bool tunneled, __u32 sender, const struct nat_tuple *to, bool serves)
{
	const struct endpoint *ep;

	if (tunneled && asks_for_backend(p) && is_datagram_for_pod()) {
		const int reason = datagram_hold(skb);

		return reason ? drop(skb, reason, INGRESS) : bpf_redirect(tunnel_ifindex, 0);
	}

	if (!tunneled && serves && (is_syn(n) || can_be_held(n)) && senders_are_asked()) {
		const int verdict = ask_about_backend(skb);

		if (verdict != PASS)
			return verdict == TC_ACT_SHOT ? drop(skb, DROP_NO_TUNNEL, INGRESS) : verdict;
		if (is_syn(n))
			note_proxied_sender(skb);
	}

	ep = endpoint_lookup(&to->dst);
	if (!ep && !is_host_address(&to->dst) && !l7_has_address(&to->dst))
		return to_remote_backend(skb, p, n, tunneled, sender, to);
	if (nat_translate(skb, n, to))
		return drop(skb, DROP_MALFORMED, INGRESS);
	if (ep && serves)
		endpoint_set_flag(ep, ENDPOINT_SERVES_NAT);
	if (ep && serves && !tunneled && origin_get(skb))
		sender = take_asked_sender(skb) ?: sender;
	if (ep && (is_peer_pod(sender) || (sender & SENDER_CLAIMED))) {
		if (client_write(skb, &n->tuple.src, true, LOCAL_MTU))
			return drop(skb, DROP_MALFORMED, INGRESS);
		sender |= SENDER_MASQUERADED;
	}
	return ep ? endpoint_deliver(skb, p, ep, sender, INGRESS) : forwarded(skb, INGRESS, PASS);
}

/* Forwards a packet for a frontend to a backend, with its sender's identity, or a reply
 * to a masqueraded pod, and sets *verdict. If tunneled is set, replies return through the
 * tunnel. Returns false for any other packet. */
static __always_inline bool balance(struct __sk_buff *skb, const struct packet *p, bool tunneled, __u32 sender,
				    int *verdict)
{
	struct nat_work *work = nat_scratch();
	const struct frontend *frontend = NULL;
	struct nat_packet *n;
	struct nat *client = NULL;
	enum nat_kind kind;
	int reason;

	*verdict = PASS;
	if (!work)
		return false;
	n = &work->packet;
	work->link = tunneled ? 0 : skb->ifindex;
	kind = nat_parse(skb, p, work);
	if (kind == NAT_ORPHAN_FRAGMENT && tunneled) {
		*verdict = drop(skb, DROP_FRAGMENT, INGRESS);
		return true;
	}
	if (kind == NAT_ORPHAN_FRAGMENT && early_store(skb, p, &work->fragment)) {
		*verdict = bpf_redirect(skb->ifindex, BPF_F_INGRESS);
		return true;
	}
	if (kind != NAT_PACKET)
		return false;
	/* From here on, frontend is NULL only for such a reply. */
	if (tunneled || !masquerading || !masquerade_find_reply()) {
		frontend = outside_lookup(&n->tuple.dst, n->tuple.dport, n->tuple.protocol);
		if (!frontend)
			return false;
	}
	if (p->fragment && !tunneled && n->ports && work->fragment.early) {
		early_replay(skb, &work->fragment.key);
		*verdict = TC_ACT_SHOT; /* It has been reinjected. */
		return true;
	}
	work->sender = sender;
	if (frontend && !tunneled && cilium_ports_are_shared())
		work->sender |= claim_from_cilium(skb, frontend);
	if (frontend) {
		client = nat_lookup(&n->tuple);
		if (nat_refuses(n, client)) {
			*verdict = reject_client(skb, tunneled, DROP_NO_CONNECTION);
			return true;
		}
		if (is_reply_to_host(client) || nat_stays_delegated(frontend, n, client))
			return false;
	}
	if (!frontend || nat_continue(skb, frontend, work, client)) {
		*verdict = to_backend(skb, p, n, tunneled, sender, &work->to, frontend);
		return true;
	}
	if (nat_withholds(work)) {
		*verdict = TC_ACT_SHOT; /* Nothing is lost, so not counted as a drop. */
		return true;
	}
	if (n->quoted)
		return false;
	if (!n->ports)
		reason = DROP_FRAGMENT;
	else if (n->tuple.protocol == IPPROTO_TCP && !is_syn(n))
		reason = DROP_NO_CONNECTION;
	else
		reason = nat_create(frontend, tunneled);
	/* kube-proxy may know a connection that we do not, and rejects the others. */
	if (reason == NAT_LEFT || (reason && reason != DROP_SOURCE && frontend_delegates(frontend, work->sender)))
		return false;
	/* At a host address, the host stack refuses the connection. */
	if ((reason == DROP_NO_CONNECTION || reason == DROP_NO_BACKEND) && is_host_address(&p->dst))
		*verdict = host_policy_call(skb, INGRESS, sender);
	else if (reason == DROP_TABLE_FULL || reason == DROP_NO_NAT_PORT ||
		 (reason == DROP_NO_CONNECTION && may_reset(frontend, n)))
		*verdict = reject_client(skb, tunneled, reason);
	else if (reason)
		*verdict = drop(skb, reason, INGRESS);
	else
		*verdict = to_backend(skb, p, n, tunneled, sender, &work->to, true);
	return true;
}
