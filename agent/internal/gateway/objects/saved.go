package objects

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"

	"causeway/agent/internal/statefile"
	"causeway/internal/problem"
	"causeway/kvstore"
	"causeway/kvstore/durable"
	"causeway/lb/gateway/envoyconfig"
	"causeway/lb/routing"
	"causeway/observe/api"
)

// Nodes save the objects, but not the contents of secret ones. If etcd and all agents lose
// those together, a node keeps its rows, and its proxies their secrets, until the lost
// objects are applied again or deleted. But the rows of a node that has missed a change may
// lack an access control. Such a node takes a translation without the lost Secrets, in which
// the routes that need them reject their requests.

// maxNamed is the number of lost objects that a message names.
const maxNamed = 20

// isSecret reports whether an object may have a key, a password or its hash.
func isSecret(key string, value []byte) bool {
	switch id, _ := parseKey("", key); id.Kind {
	case routing.KindSecret:
		return true
	case routing.KindEnvoyConfig, routing.KindClusterwideEnvoyConfig:
		return envoyconfig.HasSecret(value)
	}
	return false
}

// keepsRows reports whether this node neither translates nor takes new rows. Without an Envoy
// object, a translation would lack its filters instead of failing closed.
func (v view) keepsRows() bool {
	lacksMore := slices.ContainsFunc(v.lost, func(id routing.ID) bool { return id.Kind != routing.KindSecret })
	return lacksMore || (len(v.lost) > 0 && !v.missed)
}

// hasNews reports whether a copy has a decision that an earlier one lacks, other than one that
// supplies or deletes a lost object.
func hasNews(c, before durable.Copy) bool {
	for key, e := range c.Entries {
		old := before.Entries[key]
		resolved := old.Withheld && !e.Withheld
		if e.Version != old.Version && !resolved {
			return true
		}
	}
	return false
}

// savedObjects is the contents of Config.File.
type savedObjects struct {
	// Cluster keeps a node that has moved from merging another cluster's objects.
	Cluster string `json:"cluster"`
	Missed  bool   `json:"missed,omitempty"`
	durable.Copy
}

func (o *Objects) restore() {
	var saved savedObjects
	intact, _ := statefile.Load("gateway-objects.json", o.cfg.File, o.cfg.Log, statefile.JSON(&saved))
	if intact {
		if saved.Cluster == o.cfg.Cluster {
			o.view.stored = saved.Copy
			o.view.missed = saved.Missed
			o.stored.Restore(saved.Copy)
		}
	} else if statefile.WasUsed(o.cfg.File) {
		o.stored.Expect()
	}
}

func (o *Objects) save(v view) {
	if o.cfg.File == "" {
		return
	}
	data, _ := json.Marshal(savedObjects{o.cfg.Cluster, v.missed, v.stored.Withhold(isSecret)}) // Bytes and numbers always encode.

	// Failures are retried and reported.
	_ = statefile.MarkUsed(o.cfg.File, len(v.objects)+len(v.lost) > 0)
	_ = statefile.Save(o.cfg.File, data)
}

// Losses describes the objects that etcd has lost and does not get back.
func (o *Objects) Losses() problem.List {
	if o.stored.BothCopiesLost() {
		return problem.List{problem.New(problem.Gateway, "%s", o.copiesLostMessage())}
	}
	if err := o.stored.Failure(); err != nil {
		return problem.List{problem.New(problem.Gateway,
			"etcd lacks gateway objects that this node has, and rejects them: %v", err)}
	}
	if v := o.current(); v.state.IsListed() && len(v.lost) > 0 {
		return problem.List{problem.New(problem.Gateway, "%s", lostMessage(v.lost))}
	}
	return nil
}

func (o *Objects) copiesLostMessage() string {
	return fmt.Sprintf("this node and etcd have both lost the gateway objects: start the other nodes' agents, or restore "+
		"a backup; to give up all routes and access controls, remove %s* and restart the agent", o.cfg.File)
}

func lostMessage(lost []routing.ID) string {
	var names []string
	for _, id := range lost[:min(len(lost), maxNamed)] {
		names = append(names, api.ObjectRef(id).String())
	}
	if len(lost) > maxNamed {
		names = append(names, "more")
	}
	return fmt.Sprintf("etcd has lost %s, which nodes do not save, so routes that need them may reject requests: "+
		"restore a backup, or run clustermesh gateway apply or delete for them", strings.Join(names, ", "))
}

// checkEffective rejects a change that would be stored, but not translated. One that only
// supplies or deletes lost objects is a step towards that.
func (o *Objects) checkEffective(lost []routing.ID, changes map[string][]byte) error {
	var left []routing.ID
	for _, id := range lost {
		if _, changed := changes[keyOf("", id)]; !changed {
			left = append(left, id)
		}
	}

	if len(left) > 0 && len(changes) > len(lost)-len(left) {
		return api.Conflict("%s; nothing was changed", lostMessage(left))
	}
	return nil
}

// AwaitTranslated returns once etcd's rows were written from the newest objects that this
// node knows of, or false if ctx ends first. Until then they may lack an access control, as
// after a restore of etcd, or if the leader has missed an object.
func (o *Objects) AwaitTranslated(ctx context.Context) bool {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	// The leader writes an object's status after its rows.
	batches := o.cfg.Store.Watch(ctx, statusPrefix)
	statuses := map[string][]byte{}
	for listed := false; ; {
		v := o.current()
		if listed && v.isTranslated(statuses) {
			return true
		}

		select {
		case <-v.replaced:
		case b, open := <-batches:
			if !open {
				return false
			}
			listed = listed || b.Listed
			for _, e := range b.Events {
				statuses[e.Key] = e.Value
				if e.Kind == kvstore.EventDelete {
					delete(statuses, e.Key)
				}
			}
		}
	}
}

func (v view) isTranslated(statuses map[string][]byte) bool {
	if !v.state.IsListed() || v.keepsRows() || len(statuses) != len(v.objects) {
		return false
	}
	for id, object := range v.objects {
		if _, current := problemsIn(statuses[keyOf(statusPrefix, id)], object); !current {
			return false
		}
	}
	return true
}
