/* Evaluates clients that policies know in two ways, as policy/masquerade.go does.
 *
 * A peer's pod at a node port or host port is both that pod and the external client that it
 * was before the clusters were connected. The rules that select the pod decide first. A node's
 * process there is an external client too, unless a rule denies nodes. */
#pragma once

#include "addresses.h"
#include "identity.h"
#include "net.h"
#include "peer_clients.h"
#include "policy_rules.h"

/* Not inlined, to keep its map key out of the deepest calls. */
static __noinline bool is_at_node_address(const struct question *q)
{
	const struct address *address = address_lookup(&q->peer.address);

	return address && address->identity == IDENTITY_REMOTE_NODE;
}

/* Reports whether a client has come from its address without the tunnel. Of the claimed pods, only
 * those of sender_questions.h have an address. */
static __always_inline bool is_from_network(const struct question *q)
{
	if (q->began & SENDER_MASQUERADED)
		return (q->began & (SENDER_CLAIMED | SOURCE_HIDDEN)) == SENDER_CLAIMED;
	return q->identity == IDENTITY_WORLD;
}

/* Turns the question about a masqueraded pod into that about the external client. */
static __noinline void question_externalize(struct question *q)
{
	const bool has_source = is_from_network(q);

	q->identity = IDENTITY_WORLD;
	q->began &= ~SENDER_FLAGS;
	if (has_source)
		return;

	if (!(q->began & SOURCE_HIDDEN))
		peer_client_masquerade(&q->peer.address, address_lookup(&q->peer.address));
	else if (is_at_node_address(q))
		q->began &= ~SOURCE_HIDDEN; /* Only the pod's own address is unknown. */
}

/* Like ruleset_evaluate, for an ingress question. */
__noinline int client_evaluate(__u64 set, const struct question *q)
{
	struct question other;

	if (!q)
		return VERDICT_DENY;
	other = *q;

	if (q->began & SENDER_MASQUERADED) {
		const bool claimed = (q->began & SENDER_CLAIMED) || q->identity == IDENTITY_REMOTE_NODE;
		const int verdict = rules_evaluate(set, q, claimed ? DENYING_RULES : SELECTING_RULES);

		if (verdict != UNDECIDED)
			return verdict;
		question_externalize(&other);
	}

	/* Outside the tunnel, anyone can send from a node's address, so it admits no one. */
	if (is_from_network(q) && is_at_node_address(&other)) {
		other.identity = IDENTITY_REMOTE_NODE;
		if (rules_evaluate(set, &other, DENYING_RULES) == VERDICT_DENY)
			return VERDICT_DENY;
		other.identity = IDENTITY_WORLD;
	}
	return ruleset_evaluate(set, &other);
}
