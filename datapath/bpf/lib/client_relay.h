/* The two ends of client_tag.h: the node that relays a client's packet writes the
 * address, and the backend's node verifies it. */
#pragma once

#include "addresses.h"
#include "client_tag.h"
#include "identity.h"
#include "net.h"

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

/* Removes the client's address from a packet if the sending node, which is in another
 * cluster, may not claim it. That node may claim addresses of its own cluster and of
 * external clients. An aliased pod's real address does not identify the pod here, and
 * is removed too. Returns 0. */
__noinline int client_verify(struct __sk_buff *skb, __u32 cluster, __u32 sender)
{
	const struct address *address;
	struct client_mac *mac;
	struct ip_addr client;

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
	if (mac)
		mac->kind = CLIENT_UNKNOWN;
	return 0;
}
