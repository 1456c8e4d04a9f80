package services

import (
	"context"
	"errors"

	"causeway/k8s/manifest"
	"causeway/kvstore"
	"causeway/lb"
)

// Edit replaces a service with the result of edit, unless that is nil. The argument
// is the stored service, or nil. Unlike Apply, it never overwrites a concurrent
// change. The cluster IPs stay the same.
func (s *Declarer) Edit(
	ctx context.Context, name lb.Name, edit func(*lb.Service) *lb.Service,
) (err error) {
	for range applyAttempts {
		err = s.tryEdit(ctx, name, edit)
		if !errors.Is(err, kvstore.ErrConflict) {
			break
		}
	}
	return err
}

func (s *Declarer) tryEdit(
	ctx context.Context, name lb.Name, edit func(*lb.Service) *lb.Service,
) error {
	key := lb.ServiceKey(s.Cluster.Name, name)
	entry, err := s.Store.Get(ctx, key)
	if err != nil && !errors.Is(err, kvstore.ErrNotFound) {
		return err
	}

	var wanted manifest.Declaration
	var service *lb.Service
	if err == nil {
		old, err := lb.DecodeService(key, entry.Value)
		if err != nil {
			return err
		}
		service = &old
		if len(old.ClusterIPs) > 1 {
			wanted.Families.Policy = lb.PreferDualStack
		}
	}

	service = edit(service)
	if service == nil {
		return nil
	}
	if err := lb.CheckPorts(service.Ports); err != nil && (!service.Headless || len(service.Ports) > 0) {
		return err
	}

	wanted.Service = *service
	if len(service.ClusterIPs) > 0 && entry.Revision == 0 { // It is being restored.
		for _, ip := range service.ClusterIPs {
			wanted.Families.Families = append(wanted.Families.Families, lb.FamilyOf(ip))
		}
	}

	wanted.Cluster, wanted.ClusterID = s.Cluster.Name, uint8(s.Cluster.ID)
	p := &plan{Declarer: s, entries: map[string]kvstore.Entry{key: entry}}
	if _, err := p.add(ctx, wanted); err != nil || len(p.writes) == 0 {
		return err
	}
	if err := p.commit(ctx); err != nil {
		return err
	}
	s.waitProgrammed(ctx, *service)
	return nil
}
