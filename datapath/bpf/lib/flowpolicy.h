/* Flow events for what the policy programs decide. */
#pragma once

#include "detours.h"
#include "firewall.h"
#include "flowtrack.h"

/* Returns the verdict on a trial's packet as an enum flow_how, or 0 if there is nothing
 * to report. The node's own allowed connections are not reported: most are the agent's. */
static __always_inline __u32 flow_verdict_of(const struct trial *t)
{
	if (t->denial)
		return t->denial == DENIAL_DROPPED ? HOW_DENIED : HOW_AUDITED;
	return t->first && t->link != NODE_LINK && (t->subject.scope & SCOPE_HAS_RULES(t->asked.direction & 1)) ? HOW_ALLOWED : 0;
}

/* A packet for the proxy is translated by now; the trial has it as it was. */
static __always_inline void flow_untranslate(struct flow_tuple *key, const struct nat_tuple *tuple, bool sent)
{
	key->local = *(sent ? &tuple->src : &tuple->dst);
	key->remote = *(sent ? &tuple->dst : &tuple->src);
	key->local_port = sent ? tuple->sport : tuple->dport;
	key->remote_port = sent ? tuple->dport : tuple->sport;
}

/* Reports the verdict of the trial that has just ended, and counts a packet that goes to
 * the proxy. Others are counted where they are forwarded. Returns 0. */
__noinline int flow_judged(struct __sk_buff *skb, const struct trial *t, __u32 way)
{
	struct flow_work *w;
	__u32 how, peer;
	bool sent;

	if (!t)
		return 0;
	how = flow_verdict_of(t);
	if (way == WAY_DROP && how != HOW_DENIED)
		return flow_drop(skb, DROP_POLICY, t->direction); /* It is malformed, or the proxy has no port for it. */
	/* The entry is made here, since the pod's program cannot tell that the proxy has sent the packet. */
	if (way == WAY_OUT && t->packet.protocol == IPPROTO_UDP)
		return flow_track(skb, HOW_SENT | HOW_UNCOUNTED | HOW_UPSTREAM, t->subject.identity, 0) && flow_follow(skb);
	if (!how && !t->authenticated && (way != WAY_PROXY || t->packet.n.quoted))
		return 0;
	sent = t->direction == EGRESS;
	w = flow_work_of_cpu();
	if (!w || !flow_parse(skb, sent))
		return 0;
	peer = how ? t->asked.identity : 0;
	if (how && has_ports(t->packet.protocol))
		how |= t->asked.direction == t->direction ? HOW_FROM_SOURCE : HOW_FROM_DESTINATION;
	if (t->authenticated) {
		how |= HOW_AUTHENTICATED;
		peer = t->sender;
	}
	if (way == WAY_PROXY) {
		flow_untranslate(&w->key, &t->packet.n.tuple, sent);
		how |= HOW_REDIRECTED;
	} else {
		how |= HOW_UNCOUNTED;
	}
	/* A Service is denied because of its backends, so the event names one of them. */
	if ((how & HOW_DENIED) && (how & HOW_FROM_SOURCE) && sent && !ip_addr_equal(&t->asked.peer.address, &w->key.remote)) {
		w->dialed = w->key.remote;
		w->dialed_port = w->key.remote_port;
		w->key.remote = t->asked.peer.address;
		w->key.remote_port = bpf_htons(t->asked.port);
	}
	flow_prepare(w, how | sent, t->subject.identity, peer);
	return flow_follow(skb);
}
