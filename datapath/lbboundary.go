package datapath

import (
	"errors"

	"golang.org/x/sys/unix"

	"causeway/lb"
)

// dropExcluded removes the previous agent's backends in the clusters that a
// frontend excludes. Prune would keep them until their cluster's etcd responds.
func (b *balancer) dropExcluded(port portID, excluded lb.ClusterSet) (err error) {
	svc := b.services[port]
	if svc == nil || svc.excluded == excluded {
		return nil
	}

	for key, be := range svc.backends {
		if !be.wanted && excluded.Has(be.value.Owner) {
			err = errors.Join(err, b.deleteTarget(port, key))
		}
	}

	if err == nil {
		svc.excluded = excluded
		b.notifyUDP(unix.IPPROTO_UDP) // Sockets may be stranded now.
	}
	return err
}
