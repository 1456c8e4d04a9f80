package policies

import (
	"encoding/json"
	"errors"
	"io/fs"
	"maps"
	"os"
	"reflect"

	"causeway/agent/statefile"
	"causeway/clustermesh/table"
	"causeway/policy"
)

// keptFile is what stores have said that the sets in force depend on. Kubernetes' objects
// are not in it: without them a start leaves the kernel alone, and no new pod comes.
type keptFile struct {
	Documents []policy.Document            `json:"documents,omitempty"`
	Found     map[string][]policy.Document `json:"found,omitempty"`
	Ports     map[string][]string          `json:"ports,omitempty"`
	Remote    remoteState                  `json:"remote,omitzero"`
}

type kept struct {
	keptFile
	cfg     Config
	existed bool
	// guests are the rows of other clusters that came from the file.
	guests []*table.Row[policy.Document]
}

// restore puts the documents of the file into the table.
func restore(cfg Config) (*kept, error) {
	k := &kept{cfg: cfg}
	data, err := os.ReadFile(cfg.File)
	if err == nil {
		err = json.Unmarshal(data, &k.keptFile)
	}
	if err != nil {
		if !errors.Is(err, fs.ErrNotExist) {
			cfg.Log.Warn("cannot read the saved policies; waiting for etcd", "file", cfg.File, "error", err)
		}
		return &kept{cfg: cfg}, nil
	}
	k.existed = true
	txn := cfg.Tables.DB.WriteTxn(cfg.Tables.Documents)
	defer txn.Commit()
	for _, d := range k.Documents {
		row := table.NewRow(d)
		if d.Cluster != cfg.Node.Cluster {
			k.guests = append(k.guests, row)
		}
		if _, _, err := cfg.Tables.Documents.Insert(txn, row); err != nil {
			return nil, err
		}
	}
	return k, nil
}

// dropStale removes the guests that their cluster has not said again, now that it was read.
func (k *kept) dropStale() (err error) {
	documents := k.cfg.Tables.Documents
	txn := k.cfg.Tables.DB.WriteTxn(documents)
	defer txn.Commit()
	for _, row := range k.guests {
		if now, _, _ := documents.Get(txn, documents.ByKey(row.Object.Key())); now == row && k.cfg.Mesh.Settled(row.Object.Cluster) {
			err = errors.Join(err, table.Remove(txn, documents, row.Object.Key()))
		}
	}
	return err
}

func (k *kept) save(v view, found map[string][]policy.Document, ports map[string][]string, remote remoteState) {
	now := keptFile{Ports: maps.Clone(ports), Remote: remote}
	if !v.kubernetes {
		now.Found = found
	}
	for d := range below(v, v.Documents, "") {
		if v.isDeclared(d.Ref) || d.Cluster != v.cluster && d.IsPolicy() && v.accepts(d.Cluster) {
			now.Documents = append(now.Documents, *d)
		}
	}
	if reflect.DeepEqual(now, k.keptFile) {
		return
	}
	data, err := json.Marshal(now)
	if err == nil {
		err = statefile.Write(k.cfg.File, data)
	}
	if err != nil {
		// Older policies must not come back.
		k.cfg.Log.Warn("failed to save the policies; the next start will wait for etcd", "error", errors.Join(err, os.RemoveAll(k.cfg.File)))
		return
	}
	k.keptFile = now
}
