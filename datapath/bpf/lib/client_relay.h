/* The two ends of client_tag.h and pod_tag.h: the node that translates a packet writes the
 * tag, and the node that receives it verifies it. */
#pragma once

#include "addresses.h"
#include "client_tag.h"
#include "host_addresses.h"
#include "identity.h"
#include "net.h"
#include "nodes.h"
#include "pod_tag.h"

/* Tags a source-NATed packet. The tag includes the client's address if known is set and
 * the packet has room within the MTU. Returns 0 on success. Invalidates packet
 * pointers. */
__noinline int client_write(struct __sk_buff *skb, const struct ip_addr *client, __u32 known, __u32 mtu)
{
	struct client_mac mac = { .tag = CLIENT_TAG, .kind = CLIENT_UNKNOWN };

	if (client && known &&
	    (ip_addr_is_v4(client) || (client_trailer_fits(skb, mtu) && client_append(skb, client)))) {
		mac.kind = CLIENT_KNOWN;
		__builtin_memcpy(mac.last, &client->bytes[12], sizeof(mac.last));
	}
	return bpf_skb_store_bytes(skb, ETH_ALEN, &mac, sizeof(mac), 0) != 0;
}

/* Names a pod in a packet to a node. address may be NULL, and port 0. identity may have
 * SENDER_CLAIMED. Returns 0 on success. Invalidates packet pointers. */
__noinline int pod_tag_write(struct __sk_buff *skb, const struct node *node, __u32 identity,
			     const struct ip_addr *address, __u32 port)
{
	struct pod_mac mac = { .tag = CLIENT_TAG, .kind = CLIENT_POD };
	struct pod_trailer trailer = { .port = port };

	if (!node)
		return 1;
	if (node->known_as && identity_cluster(identity) == own_cluster)
		identity = identity_in_cluster(identity, node->known_as);
	pod_mac_set_identity(&mac, identity);

	if (address)
		trailer.address = *address;
	if ((address || port) && pod_tag_append(skb, &trailer, node->mtu))
		mac.flags = address ? POD_TAG_TRAILER | POD_TAG_ADDRESS : POD_TAG_TRAILER;
	if (identity & SENDER_CLAIMED)
		mac.flags |= POD_TAG_CLAIMED | POD_TAG_AT_NODE;
	return bpf_skb_store_bytes(skb, ETH_ALEN, &mac, sizeof(mac), 0) != 0;
}

/* Like pod_tag_verify, for a claimed pod that has come over the network; see sender_questions.h. Identities
 * differ between clusters only in the cluster's ID, which the source tells: the pod's node, or the pod if this
 * node has that identity there. The address is kept as in client_verify. */
static __noinline void asked_tag_verify(struct __sk_buff *skb, __u32 cluster, const struct ip_addr *source)
{
	const struct address *known = address_lookup(source);
	const struct node *node = node_lookup(source);
	const bool is_ours = is_host_address(source) || (known && known->owner == own_cluster);
	const __u32 pod = known && !identity_is_reserved(known->identity) ? known->identity : 0;
	struct pod_mac *mac = pod_mac(skb);
	__u32 identity;

	if (!mac)
		return;
	identity = pod_mac_identity(mac);
	if (identity_is_reserved(identity))
		identity = 0;
	else if (node || is_host_address(source) || (is_ours && known && known->identity == IDENTITY_REMOTE_NODE))
		identity = identity_in_cluster(identity, node ? node->cluster : own_cluster);
	else if (identity_cluster(identity) != cluster)
		identity = (__u16)pod == (__u16)identity ? pod : 0;
	pod_mac_set_identity(mac, identity);

	mac->flags |= POD_TAG_CLAIMED;
	if (is_ours || (known && (known->owner != cluster || known->identity != IDENTITY_REMOTE_NODE)))
		mac->flags &= ~(POD_TAG_ADDRESS | POD_TAG_AT_NODE);
}

/* Limits a tag from another cluster's node to what that node can vouch for: its own pods.
 *
 * Any other identity is a claim, which can only get the packet denied. Each cluster numbers
 * its peers itself, so a claim is understood only if this node has that identity at that
 * address. Otherwise the pod is unknown. Returns 0. */
__noinline int pod_tag_verify(struct __sk_buff *skb, __u32 cluster)
{
	const struct address *known = NULL;
	struct ip_addr address;
	struct pod_mac *mac;
	__u32 identity;

	if (pod_tag_address(skb, &address)) {
		if (pod_tag_is_at_node(skb)) {
			asked_tag_verify(skb, cluster, &address);
			return 0;
		}
		known = address_lookup(&address);
	}
	mac = pod_mac(skb);
	if (!mac)
		return 0;

	mac->flags &= ~POD_TAG_AT_NODE;
	identity = pod_mac_identity(mac);
	if (identity_cluster(identity) == cluster) {
		if (!known || known->owner != cluster || known->identity != identity)
			mac->flags &= ~POD_TAG_ADDRESS;
		return 0;
	}

	mac->flags |= POD_TAG_CLAIMED;
	if (identity != IDENTITY_REMOTE_NODE && !(known && known->identity == identity)) {
		mac->flags &= ~POD_TAG_ADDRESS;
		pod_mac_set_identity(mac, 0);
	}
	return 0;
}

/* Removes the client's address from a packet if the sending node, which is in another
 * cluster, may not claim it. That node may claim addresses of its own cluster and of
 * external clients. An aliased pod's real address does not identify the pod here, and
 * is removed too. Returns 0. */
__noinline int client_verify(struct __sk_buff *skb, __u32 cluster, __u32 sender)
{
	const struct address *address;
	struct client_mac *mac;
	struct ip_addr client;

	if (pod_mac(skb))
		return pod_tag_verify(skb, cluster);
	if (client_read(skb, &client) != CLIENT_KNOWN)
		return 0;
	address = address_lookup(&client);
	if (!address && sender == IDENTITY_WORLD)
		return 0;
	/* A host process is "world" at a node port, which it reaches without the tunnel. */
	if (address && address->owner == cluster &&
	    address->identity == (sender == IDENTITY_WORLD ? IDENTITY_REMOTE_NODE : sender))
		return 0;
	mac = client_mac(skb);
	if (!mac)
		return 0;
	mac->kind = CLIENT_UNKNOWN;

	/* Rules that deny nodes still apply to another cluster's. */
	if (sender == IDENTITY_WORLD && address && address->identity == IDENTITY_REMOTE_NODE) {
		struct pod_mac *claim = (struct pod_mac *)mac;

		claim->kind = CLIENT_POD;
		claim->flags = POD_TAG_CLAIMED;
		pod_mac_set_identity(claim, IDENTITY_REMOTE_NODE);
	}
	return 0;
}
