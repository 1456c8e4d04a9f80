/* Chained mode: which connections are evaluated here, and which are left to the
 * primary CNI plugin. */
#pragma once

#include "addresses.h"
#include "alias_ranges.h"
#include "cilium.h"
#include "identity.h"
#include "l7.h"
#include "net.h"
#include "nodes.h"
#include "pod_side.h"

/* Bits of subject.scope. With its bit set, a rule set applies to all connections
 * of a direction; without, only to those that cross clusters. */
#define SCOPE_ENFORCED(direction) (1 << (direction))
#define SCOPE_AUDITED(direction) (4 << (direction))
#define SCOPE_ANY 0xf
/* In every mode: a policy applies to the direction, so flows report allowed connections. */
#define SCOPE_HAS_RULES(direction) (16 << (direction))
/* In every mode: a rule denies egress, so it may deny the backend behind a node's port. */
#define SCOPE_DENIES_EGRESS 128
/* There is an ingress deny rule, so the origins of all clients count; see policy_origins.h. */
#define SCOPE_DENIES_CLIENTS 64
/* In every mode: a port has a guard, which applies to all clients; see policy_guards.h. */
#define SCOPE_GUARDED 256

/* Reports whether a rule set applies to a peer, given the set's scope bits. */
__noinline int in_scope(__u32 bits, const struct ip_addr *peer)
{
	const struct address *address;

	if (!chained_cluster || bits || !peer)
		return true;
	/* The primary plugin cannot identify the client of a numbered node's proxy, or
	 * never sees the connection. */
	if (numbered_cluster && is_pod_side(peer))
		return true;
	if (beside_cilium && l7_has_address(peer))
		return true;
	address = address_lookup(peer);
	if (!address)
		return is_tunneled_real_ip(peer);
	return address->kind == ADDRESS_REMOTE &&
	       (address->owner != chained_cluster || (numbered_cluster && !address->identity));
}
