/* Masquerades the connections of other clusters' pods to this node's IPs.
 *
 * Until the clusters were connected, the client's node did that, so allow lists name it.
 * The tunnel bypasses its rules, and the receiver makes up for them: nat_conntrack.h for
 * the pods behind our frontends, and tunnel/host/peerclients.go for what the host stack serves.
 * Policies still see the pod; see policy_clients.h. */
#pragma once

#include "addresses.h"
#include "identity.h"
#include "net.h"
#include "nodes.h"

/* Starts a destination MAC that holds the IPv4 address of the client's node, for netfilter. */
#define SENDER_NODE_TAG 0x0aca

/* Reports whether a sender from the tunnel is a pod of another cluster. */
static __always_inline bool is_peer_pod(__u32 sender)
{
	return !identity_is_reserved(sender) && identity_cluster(sender) != own_cluster;
}

/* Reports whether a node's address means that node here. An aliased one may belong to
 * another machine, until the node has answered from it. */
static __noinline bool has_real_address(const struct ip_addr *node, __u32 cluster)
{
	const struct address *address = address_lookup(node);

	if (!address)
		return is_tunneled_real_ip(node);
	return address->owner == cluster && address->identity == IDENTITY_REMOTE_NODE;
}

/* The address space in which a peer's node has an entry whose tunnel field is its address of
 * the other family; see ../../otherfamily.go. */
#define SPACE_OTHER_FAMILY 0xfd

/* Returns a peer's node's address of the other family, or NULL. */
static __noinline const struct ip_addr *other_family_of(const struct ip_addr *node)
{
	const struct address_key key = {
		.prefix_len = ADDRESS_FULL_PREFIX,
		.cluster = SPACE_OTHER_FAMILY,
		.address = *node,
	};
	const struct address *entry = bpf_map_lookup_elem(&addresses, &key);

	return entry ? &entry->tunnel : NULL;
}

/* Replaces a peer pod's address with its node's. Returns false if that has none in the family. */
static __always_inline bool peer_client_masquerade(struct ip_addr *client, const struct address *pod)
{
	const struct ip_addr *node;

	if (!pod || pod->kind != ADDRESS_REMOTE || !has_real_address(&pod->tunnel, pod->owner))
		return false;

	node = ip_addr_is_v4(&pod->tunnel) == ip_addr_is_v4(client) ? &pod->tunnel : other_family_of(&pod->tunnel);
	if (!node)
		return false;
	*client = *node;
	return true;
}

/* Tells netfilter the node of a packet from the tunnel, and replaces any tag that the sender
 * has written. */
static __always_inline void peer_client_tag(struct __sk_buff *skb, const struct node *node, __u32 sender)
{
	const bool tagged = is_peer_pod(sender) && ip_addr_is_v4(&node->address) &&
			    has_real_address(&node->address, node->cluster);
	const __be32 v4 = ip_addr_to_v4(&node->address);
	__u8 *mac = packet_start(skb);

	if ((void *)(mac + ETH_ALEN) > packet_end(skb))
		return;

	mac[0] = SENDER_NODE_TAG >> 8;
	mac[1] = tagged ? (__u8)SENDER_NODE_TAG : 0;
	__builtin_memcpy(mac + 2, &v4, sizeof(v4));
}
