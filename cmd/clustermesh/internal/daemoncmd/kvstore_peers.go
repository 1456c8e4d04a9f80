//go:build linux && !client

package daemoncmd

import (
	"context"
	"errors"
	"io/fs"
	"net"
	"os"
	"path/filepath"

	"causeway/clustermesh/ca/nodecreds"
	"causeway/clustermesh/peering/peerstore"
	"causeway/identity/pki"
	"causeway/internal/atomicfile"
	"causeway/kvstore/etcd"
)

// peerListFile, in the --pki directory, has the names of the cluster's peers.
const peerListFile = "peers.json"

// keepPeerList runs a [peerstore.PeerList] until ctx ends. In Kubernetes the controller
// does that, because etcd's directory does not outlive its pod.
func (c *etcdCerts) keepPeerList(ctx context.Context, addr net.Addr, ca *pki.Authority) error {
	if ca == nil || c.holder.inKubernetes {
		return nil
	}
	log, err := newLogger("")
	if err != nil {
		return err
	}
	endpoint, err := dialAddress(addr)
	if err != nil {
		return err
	}
	store, err := etcd.Dial(ctx, nodecreds.RootConfig([]string{endpoint}, ca))
	if err != nil {
		return err
	}
	defer store.Close()

	file := filepath.Join(c.dir, peerListFile)
	list := peerstore.PeerList{
		Store: store, Authority: ca, Log: log,
		Load: func(context.Context) ([]byte, error) {
			data, err := os.ReadFile(file)
			if errors.Is(err, fs.ErrNotExist) {
				return nil, nil
			}
			return data, err
		},
		Save: func(_ context.Context, data []byte) error { return atomicfile.Write(file, data, 0o600) },
	}
	list.Run(ctx)
	return nil
}
