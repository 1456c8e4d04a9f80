package controller

import (
	"context"
	"crypto/rand"
	"errors"

	"golang.org/x/sync/errgroup"

	"causeway/identity/pki"
	"causeway/k8s"
	"causeway/k8s/etcdkeeper"
	"causeway/k8s/etcdkeeper/plan"
	"causeway/kvstore/etcd"
)

// startKeeper looks after etcd's members. It runs in every replica and outside the
// election, which needs the etcd that it repairs.
func (c *controller) startKeeper(ctx context.Context, tasks *errgroup.Group) error {
	if !c.Etcd.Managed {
		return nil
	}
	namespace, _ := etcdkeeper.Slots(c.Etcd.Endpoints)
	if namespace == "" || c.Etcd.CAKeyFile == "" {
		return errors.New("managing etcd needs the CA key, and the endpoints of an installation's etcd")
	}
	ca, err := c.Etcd.authority()
	if err != nil {
		return err
	}
	client, err := etcdkeeper.NewClient(c.rest, namespace)
	if err != nil {
		return err
	}
	dial, err := k8s.PodDialer(c.rest, c.Etcd.Endpoints)
	if err != nil {
		return err
	}
	members := etcd.NewMembership(etcd.Config{TLS: clientTLS(ca, pki.UserRoot), Dial: dial},
		clientTLS(ca, pki.FileServer))
	keeper := &etcdkeeper.Keeper{
		// Replicas on one node have the same host name and process ID.
		Client: client, Etcd: membership{members}, Instance: c.instance + "-" + rand.Text()[:6], Log: c.Log,
		Authority: func() (cert, key []byte) {
			if mounted, err := c.Etcd.authority(); err == nil { // The CA may have been replaced.
				ca = mounted
			}
			return ca.CertPEM(), ca.KeyPEM()
		},
	}
	tasks.Go(func() error {
		defer members.Close()
		keeper.Run(ctx)
		return nil
	})
	return nil
}

// membership implements etcdkeeper.Etcd.
type membership struct{ *etcd.Membership }

func (m membership) Observe(
	ctx context.Context, all []etcdkeeper.Server, running []bool,
) (members []plan.Member, quorum bool, err error) {
	var servers []etcd.Server
	for _, s := range all {
		servers = append(servers, etcd.Server(s))
	}
	states, quorum, err := m.Membership.Observe(ctx, servers, running)
	for _, s := range states {
		members = append(members, plan.Member{
			ID: s.ID, Learner: s.Learner, Healthy: s.Healthy, Responds: s.Responds, Index: s.Index, Empty: s.Empty,
		})
	}
	return members, quorum, err
}
