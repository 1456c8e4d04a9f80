package policies

import (
	"encoding/json"
	"errors"
	"maps"
	"os"
	"reflect"
	"strings"

	"causeway/agent/internal/statefile"
	"causeway/clustermesh/table"
	"causeway/internal/upgrade"
	"causeway/kvstore/durable"
	"causeway/policy"
)

// stateFile holds the data from etcd that the applied sets depend on. It omits
// Kubernetes objects: without the API server, a starting agent leaves the
// kernel unchanged, and no new pod arrives.
type stateFile struct {
	// Decisions has the declared documents.
	Decisions *durable.Copy `json:"decisions,omitempty"`
	// Cluster keeps a node that has moved from merging another cluster's decisions.
	Cluster string `json:"cluster,omitempty"`

	// Documents has the accepted policies of other clusters, and the last valid version
	// of each declared document whose decision is invalid.
	Documents []policy.Document            `json:"documents,omitempty"`
	Found     map[string][]policy.Document `json:"found,omitempty"`
	Ports     map[string][]string          `json:"ports,omitempty"`
	Remote    remoteState                  `json:"remote,omitzero"`
}

type savedState struct {
	stateFile
	declared *declaredStore

	cfg     Config
	existed bool
	// remoteRows are the rows of other clusters that were loaded from the file.
	remoteRows []*table.Row[policy.Document]
}

// restore loads the saved documents into the table.
func restore(cfg Config, declared *declaredStore) (*savedState, error) {
	k := &savedState{cfg: cfg, declared: declared}
	intact, _ := statefile.Load("policies.json", cfg.File, cfg.Log, func(data []byte) error {
		data, err := upgrade.PoliciesFile(data, cfg.Node.Cluster)
		if err != nil {
			return err
		}
		return statefile.JSON(&k.stateFile)(data)
	})
	if !intact {
		// On Kubernetes the set has only consents, without which less is allowed.
		if cfg.Kubernetes == nil && statefile.WasUsed(cfg.File) {
			declared.set.Expect()
		}
		return k, nil
	}

	if k.Decisions != nil && k.Cluster != cfg.Node.Cluster {
		return &savedState{cfg: cfg, declared: declared}, nil
	}

	// On a read-only disk they may be older than the kernel's, so wait for etcd.
	k.existed = !statefile.ReadOnly(cfg.File)
	if err := k.insertDocuments(); err != nil {
		return nil, err
	}

	var decisions durable.Copy
	if k.Decisions != nil {
		decisions = *k.Decisions
	}
	declared.set.Restore(decisions)
	return k, nil
}

func (k *savedState) insertDocuments() error {
	documents := k.cfg.Tables.Documents
	txn := k.cfg.Tables.DB.WriteTxn(documents)
	defer txn.Commit()
	for _, d := range k.Documents {
		row := table.NewRow(d)
		if d.Cluster != k.cfg.Node.Cluster {
			k.remoteRows = append(k.remoteRows, row)
		}
		if _, _, err := documents.Insert(txn, row); err != nil {
			return err
		}
	}
	return nil
}

// dropStale removes the restored rows whose cluster has synced without them.
func (k *savedState) dropStale() (err error) {
	documents := k.cfg.Tables.Documents
	txn := k.cfg.Tables.DB.WriteTxn(documents)
	defer txn.Commit()
	for _, row := range k.remoteRows {
		now, _, _ := documents.Get(txn, documents.ByKey(row.Object.Key()))
		if now == row && k.cfg.Mesh.Settled(row.Object.Cluster) {
			err = errors.Join(err, table.Remove(txn, documents, row.Object.Key()))
		}
	}
	return err
}

func (k *savedState) save(found map[string][]policy.Document, ports map[string][]string, remote remoteState) {
	now := stateFile{Ports: maps.Clone(ports), Remote: remote}

	if c := k.declared.inTable.Load(); c.Version() != 0 {
		now.Decisions = c
		now.Cluster = k.cfg.Node.Cluster
	}
	v := k.cfg.view()

	for key, documents := range found {
		if v.kubernetes && !strings.HasPrefix(key, peerNodesKey) {
			continue // The API server has them.
		}
		if now.Found == nil {
			now.Found = map[string][]policy.Document{}
		}
		now.Found[key] = documents
	}
	for d := range withPrefix(v, v.Documents, "") {
		accepted := d.Cluster != v.cluster && d.IsPolicy() && v.accepts(d.Cluster)
		if accepted || (v.isDeclared(d.Ref) && k.declared.isInvalid(d.Path())) {
			now.Documents = append(now.Documents, *d)
		}
	}
	// An empty file tells a host's next agent that there are no policies.
	if reflect.DeepEqual(now, k.stateFile) && (k.existed || v.kubernetes) {
		return
	}

	_ = statefile.MarkUsed(k.cfg.File, now.Decisions != nil && len(now.Decisions.Values()) > 0) // It is retried and reported.
	data, err := json.Marshal(now)
	if err == nil {
		err = statefile.Save(k.cfg.File, data)
	}
	if err != nil {
		// Remove the file, so that a restart does not restore outdated policies.
		k.cfg.Log.Warn("failed to save the policies; until a retry succeeds, a restart waits for etcd",
			"error", errors.Join(err, os.RemoveAll(k.cfg.File)))
	}
	k.stateFile = now
	k.existed = true
}
