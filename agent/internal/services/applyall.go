package services

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"

	"causeway/agent/internal/boundary"
	"causeway/k8s/manifest"
	"causeway/kvstore"
	"causeway/kvstore/batch"
	"causeway/lb"
	"causeway/observe/api"
)

// This file plans the Services and ServiceExports of one request, and writes them in as few
// transactions as etcd allows.

// listFrom is the number of objects from which one list is cheaper than a read for each.
const listFrom = 32

// resultKey identifies a Service or its ServiceExport.
type resultKey struct {
	name   lb.Name
	export bool
}

func keyOf(r api.ServiceResult) resultKey { return resultKey{r.Service, r.Export} }

// A write has the changes of one Service, which belong in one transaction.
type write struct {
	name  lb.Name
	conds []kvstore.Condition
	ops   []kvstore.Op
}

// finishWrite adds the change of the Service itself, on condition that its entry is as it was read.
func (p *plan) finishWrite(name lb.Name, entry kvstore.Entry, op kvstore.Op) {
	p.writes = append(p.writes, write{
		name:  name,
		conds: append(p.write.conds, kvstore.Condition{Key: entry.Key, Revision: entry.Revision}),
		ops:   append(p.write.ops, op),
	})
	p.write = write{}
}

func (p *plan) report(result api.ServiceResult) {
	result.Action = cmp.Or(p.done[keyOf(result)], result.Action)
	p.results = append(p.results, result)
}

func (p *plan) fill(ctx context.Context, set *manifest.Set, deleting bool) error {
	p.entries = map[string]kvstore.Entry{}
	if len(set.Objects) >= listFrom {
		entries, err := p.Store.List(ctx, lb.ServicesPrefix(p.Cluster.Name))
		if err != nil {
			return err
		}

		for _, entry := range entries {
			p.entries[entry.Key] = entry
		}
		p.isListed = true
	}

	declare := p.declare
	export := p.export
	if deleting {
		declare = p.undeclare
		export = p.unexport
	}

	inInput := map[lb.Name]bool{}
	for _, d := range set.Services {
		inInput[d.Name] = true
		if err := declare(ctx, d); err != nil {
			return err
		}
	}
	for _, name := range set.Exports {
		if err := export(ctx, name, inInput[name]); err != nil {
			return err
		}
	}
	return nil
}

// declare plans a Service. It keeps its ServiceExport, and the numbers that workloads have given
// its named ports, because those objects need not be applied again with it.
func (p *plan) declare(ctx context.Context, d manifest.Declaration) error {
	_, old, err := p.stored(ctx, d.Name)
	if err != nil {
		return err
	}
	if old.HasExport {
		d.Service = d.WithExport()
	}

	d.Ports = slices.Clone(d.Ports)
	for i, port := range d.Ports {
		for _, was := range old.Ports {
			if port.TargetPort == 0 && port.TargetName == was.TargetName && port.Protocol == was.Protocol && maps.Equal(d.Selector, old.Selector) {
				d.Ports[i].TargetPort = was.TargetPort
			}
		}
	}

	d.Cluster = p.Cluster.Name
	d.ClusterID = uint8(p.Cluster.ID)
	if err := lb.CheckMerged(&d.Service, d.Cluster); err != nil {
		return api.Invalid("service %s: %w", d.Name, err)
	}
	now := boundary.Snapshot{Tables: p.Tables, Read: p.Tables.DB.ReadTxn()}
	if err := now.CheckEnforced(&d.Service); err != nil {
		return api.Conflict("%w", err)
	}

	result, err := p.add(ctx, d)
	p.report(result)
	p.applied = append(p.applied, d.Service)
	p.decide(d.Name, lb.OnlyClusters(d.Annotations))
	return err
}

// export plans a ServiceExport. withService means that its Service, which carries it, is planned.
func (p *plan) export(ctx context.Context, name lb.Name, withService bool) error {
	entry, old, err := p.stored(ctx, name)
	if err != nil {
		return err
	}

	result := api.ServiceResult{Service: name, Export: true, Action: "created"}
	switch exported := old.WithExport(); {
	case old.HasExport:
		result.Action = "unchanged"
	case withService:
	case old.Name != name:
		return api.Missing("ServiceExport %s has no Service: apply that first, or with it", name)
	case !exported.Shared:
		return api.Conflict("ServiceExport %s: the annotations of its Service keep that from being shared: remove %s and %s",
			name, lb.AnnotationGlobal, lb.AnnotationShared)
	default:
		p.replace(entry, p.withControls(exported, old))
	}

	p.report(result)
	return nil
}

func (p *plan) replace(entry kvstore.Entry, service lb.Service) {
	p.finishWrite(service.Name, entry, kvstore.Op{Kind: kvstore.OpPut, Key: entry.Key, Value: lb.EncodeService(service)})
}

func (p *plan) undeclare(ctx context.Context, d manifest.Declaration) error {
	entry, _, err := p.stored(ctx, d.Name)
	if err != nil {
		return err
	}
	if entry.Revision == 0 {
		p.report(api.ServiceResult{Service: d.Name, Action: api.NotFound})
		return nil
	}

	p.report(api.ServiceResult{Service: d.Name, Action: "deleted"})
	return p.remove(ctx, d.Name)
}

func (p *plan) unexport(ctx context.Context, name lb.Name, withService bool) error {
	entry, old, err := p.stored(ctx, name)
	if err != nil {
		return err
	}

	result := api.ServiceResult{Service: name, Export: true, Action: "deleted"}
	local := old.WithoutExport()
	_, invalid := lb.ParseAnnotations(local.Annotations)
	switch err := cmp.Or(invalid, lb.CheckMerged(&local, p.Cluster.Name)); {
	case !old.HasExport:
		result.Action = api.NotFound
	case withService:
	case err != nil:
		return api.Conflict("service %s needs its ServiceExport: %w", name, err)
	default:
		p.replace(entry, local)
	}

	p.report(result)
	return nil
}

// commit makes the planned writes, unless an object to delete is missing.
func (p *plan) commit(ctx context.Context) error {
	results := map[lb.Name][]api.ServiceResult{}
	for _, r := range p.results {
		if r.Action == api.NotFound {
			return api.Missing("%s %s does not exist; nothing was deleted", r.Kind(), r.Service)
		}
		results[r.Service] = append(results[r.Service], r)
	}

	for pending := p.writes; len(pending) > 0; {
		txn, count := merge(pending)
		if err := p.Store.Txn(ctx, txn.conds, txn.ops); err != nil && len(p.done) > 0 {
			return fmt.Errorf("%w; some Services are changed, so repeat the command", err)
		} else if err != nil {
			return err
		}

		for _, w := range pending[:count] {
			for _, r := range results[w.name] {
				p.done[keyOf(r)] = r.Action
			}
		}
		pending = pending[count:]
	}
	return p.Boundaries.Record(ctx, p.boundaries)
}

// decide notes the boundary that a command gives a Service.
func (p *plan) decide(name lb.Name, selector lb.ClusterSelector) {
	if p.boundaries == nil {
		p.boundaries = map[lb.Name]lb.ClusterSelector{}
	}
	p.boundaries[name] = selector
}

// merge joins as many of the first writes as fit one transaction.
func merge(writes []write) (txn write, count int) {
	size := 0
	for _, w := range writes {
		for _, op := range w.ops {
			size += len(op.Key) + len(op.Value)
		}
		if count > 0 && (len(txn.ops)+len(w.ops) > batch.MaxOps || size > batch.MaxBytes) {
			break
		}

		txn.conds = append(txn.conds, w.conds...)
		txn.ops = append(txn.ops, w.ops...)
		count++
	}
	return txn, count
}
