/* Guards the ports behind a Service that requires authentication, as policy/guard.go does.
 *
 * Such a port admits the connections of checked.h, the pod's own node, and the clients that
 * are listed. That adds to the pod's other rules, and holds whoever enforces those. */
#pragma once

#include "addresses.h"
#include "identity.h"
#include "policy_rules.h"
#include "policy_table.h"

/* Reports whether a guard refuses a connection. q is scratch space, and then describes the client. */
__noinline int guard_refuses(__u64 set, const struct connection *c, struct question *q)
{
	struct sum sum = { .key = { .prefix_len = RULE_FULL_PREFIX, .direction = INGRESS, .set = set } };
	struct address_key range = { .prefix_len = ADDRESS_FULL_PREFIX };

	if (!c || !q)
		return true;
	*q = c->question;
	if (q->direction != INGRESS || q->identity == IDENTITY_HOST || (q->began & SOURCE_CHECKED))
		return false;

	sum.key.protocol = q->protocol;
	sum.key.port[0] = q->port >> 8;
	sum.key.port[1] = q->port;
	sum_add(&sum, PEER_ANY);
	if (!(sum.effect.flags & EFFECT_GUARDED))
		return false;

	if (c->masqueraded) {
		q->identity = identity_of(c->masqueraded);
		q->began |= c->masqueraded & SENDER_CLAIMED;
	}
	sum.identity = q->identity;
	if (!(q->began & SENDER_CLAIMED))
		sum_add_class(&sum, bpf_map_lookup_elem(&policy_peers, &sum.identity));

	/* Only proxies are listed by address, so it must be the packet's own. */
	range.address = q->peer.address;
	if (!(q->began & SOURCE_RELAYED) && !c->masqueraded)
		sum_add_class(&sum, bpf_map_lookup_elem(&policy_ranges, &range));
	return !(sum.effect.flags & EFFECT_DIRECT);
}
