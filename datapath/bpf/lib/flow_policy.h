/* Flow events for policy verdicts. */
#pragma once

#include "drops.h"
#include "flow_drop.h"
#include "flow_parse.h"
#include "flow_table.h"
#include "flow_track.h"
#include "nat.h"
#include "net.h"
#include "policy_conntrack.h"
#include "policy_parse.h"
#include "policy_scope.h"
#include "proxy_redirect.h"

/* Returns an evaluation's verdict as an enum flow_attr, or 0 if there is nothing to
 * report. The host's own allowed connections are not reported: most are the agent's. */
static __always_inline __u32 flow_verdict_of(const struct evaluation *eval)
{
	if (eval->denial)
		return eval->denial == DENIAL_DROPPED ? FLOW_DENIED : FLOW_AUDITED;
	return eval->first && eval->link != NODE_LINK &&
			       (eval->subject.scope & SCOPE_HAS_RULES(eval->reported.direction & 1))
		       ? FLOW_ALLOWED
		       : 0;
}

/* Restores the original tuple of a packet that was translated for the proxy. */
static __always_inline void flow_untranslate(struct flow_tuple *key, const struct nat_tuple *tuple, bool sent)
{
	key->local = *(sent ? &tuple->src : &tuple->dst);
	key->remote = *(sent ? &tuple->dst : &tuple->src);
	key->local_port = sent ? tuple->sport : tuple->dport;
	key->remote_port = sent ? tuple->dport : tuple->sport;
}

/* Reports the verdict of a finished evaluation, and counts the packet if it goes to the
 * proxy. Others are counted where they are forwarded. Returns 0. */
__noinline int flow_report_policy(struct __sk_buff *skb, const struct evaluation *eval, __u32 next)
{
	struct flow_work *w;
	__u32 attrs, peer;
	bool sent;

	if (!eval)
		return 0;
	if (next == NEXT_REJECT && !eval->refused)
		return flow_drop(skb, DROP_TABLE_FULL, eval->direction);
	attrs = flow_verdict_of(eval);
	if (next == NEXT_DROP && attrs != FLOW_DENIED)
		return flow_drop(skb, DROP_POLICY, eval->direction); /* It is malformed, or predates its redirect. */
	/* The entry is created here, since the pod program cannot detect that the proxy
	 * sent the packet. */
	if (next == NEXT_REINJECT && eval->packet.protocol == IPPROTO_UDP)
		return flow_track(skb, FLOW_SENT | FLOW_UNCOUNTED | FLOW_UPSTREAM, eval->subject.identity, 0) &&
		       flow_update(skb);
	if (!attrs && !eval->authenticated && (next != NEXT_PROXY || eval->packet.n.quoted))
		return 0;
	sent = eval->direction == EGRESS;
	w = flow_scratch();
	if (!w || !flow_parse(skb, sent))
		return 0;
	peer = attrs ? eval->reported.identity : 0;
	if (attrs && has_ports(eval->packet.protocol))
		attrs |= eval->reported.direction == eval->direction ? FLOW_FROM_SOURCE : FLOW_FROM_DESTINATION;
	if (eval->authenticated) {
		attrs |= FLOW_AUTHENTICATED;
		peer = eval->sender;
	}
	if (next == NEXT_PROXY) {
		flow_untranslate(&w->key, &eval->packet.n.tuple, sent);
		attrs |= FLOW_REDIRECTED;
	} else {
		attrs |= FLOW_UNCOUNTED;
	}
	/* A Service is denied because of its backends, so the event names one of them. */
	if ((attrs & FLOW_DENIED) && (attrs & FLOW_FROM_SOURCE) && sent &&
	    !ip_addr_equal(&eval->reported.peer.address, &w->key.remote)) {
		w->dialed = w->key.remote;
		w->dialed_port = w->key.remote_port;
		w->key.remote = eval->reported.peer.address;
		w->key.remote_port = bpf_htons(eval->reported.port);
	}
	flow_prepare(w, attrs | sent, eval->subject.identity, peer);
	return flow_update(skb);
}
