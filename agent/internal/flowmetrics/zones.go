package flowmetrics

import (
	"cmp"

	"causeway/identity"
	"causeway/observe/flow"
)

// zones counts a connection between nodes by what it crosses. Only the client's
// node knows the Service, so it counts both directions and the server's none.
func (u *update) zones() {
	r := u.r
	client := r.Source.Who
	server := r.Destination.Who
	switch {
	case r.Direction != flow.Egress, client == nil, server == nil, server.Cluster == "":
		return
	case client.Locality == identity.Locality{}, client.Cluster == server.Cluster && client.Node == server.Node:
		return
	}
	var service serviceName
	if r.Service != nil {
		service = serviceName{r.Service.Namespace, r.Service.Name.Name}
	}
	from := client.Locality
	to := server.Locality
	u.add(crossingBytes, &u.forward, r.Added.Bytes+r.Added.ReplyBytes,
		values(service.namespace, service.name, string(from.To(to)), ""))
	none := path{pair: u.none}
	u.add(zoneBytes, &none, r.Added.Bytes, zonePair(from, to))
	u.add(zoneBytes, &none, r.Added.ReplyBytes, zonePair(to, from))
}

func zonePair(from, to identity.Locality) labels {
	return values(from.Region, cmp.Or(from.ZoneID, from.Zone), to.Region, cmp.Or(to.ZoneID, to.Zone))
}
