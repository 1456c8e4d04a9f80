package api

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"time"
)

// BackupVersion is the version of the Backup format.
const BackupVersion = 1

// Backup holds the etcd data that cannot be rebuilt from other sources. Anyone
// who has a backup can control the cluster.
type Backup struct {
	Version   int       `json:"version"`
	Cluster   string    `json:"cluster"`
	ClusterID uint8     `json:"clusterID"`
	At        time.Time `json:"at"`
	// Entries holds the etcd keys, in the format of docs/develop/formats.md.
	Entries []BackupEntry `json:"entries"`
	// Intents has the scopes and disconnects of current and former peers. They are
	// not among the entries.
	Intents []json.RawMessage `json:"intents,omitempty"`
	// Options is set only in a request to restore the backup.
	Options RestoreOptions `json:"options,omitzero"`
}

// RestoreOptions decide what access a backup's peers get.
type RestoreOptions struct {
	// Widen undoes the scopes and disconnects that are newer than the backup.
	Widen bool `json:"widen,omitempty"`
	// Skipped lists the peers whose records were removed from the backup. They count
	// as disconnected, unless they are connected.
	Skipped []string `json:"skipped,omitempty"`
}

// BackupEntry is a key with its value.
type BackupEntry struct {
	Key   string `json:"key"`
	Value []byte `json:"value"`
}

// Restored is the result of restoring a backup.
type Restored struct {
	Written int `json:"written"`
	Same    int `json:"same"` // entries already present
	// Other lists the keys that exist with different values and were left
	// unchanged.
	Other []string `json:"other,omitempty"`
	// Notes describes the access that differs from the backup's, or was widened.
	Notes []string `json:"notes,omitempty"`
}

// Backup returns a backup of the cluster's etcd.
func (c *Client) Backup(ctx context.Context) (*Backup, error) {
	out := new(Backup)
	return out, c.postSlow(ctx, PathBackup, nil, out)
}

// Restore writes the backup's entries that are missing from etcd. If overwrite
// is set, it also replaces values that differ.
func (c *Client) Restore(ctx context.Context, b *Backup, overwrite bool) (*Restored, error) {
	path := PathRestore
	if overwrite {
		path += "?overwrite=true"
	}
	out := new(Restored)
	return out, c.postSlow(ctx, path, b, out)
}

// postSlow posts a request without a response timeout, for operations that
// wait for etcd.
func (c *Client) postSlow(ctx context.Context, path string, in, out any) error {
	body, err := json.Marshal(in)
	if err != nil {
		return fmt.Errorf("encoding the request for %s: %w", path, err)
	}
	resp, err := c.openWith(ctx, c.slowHTTP, http.MethodPost, path, "application/json", body)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	data, err := io.ReadAll(resp.Body)
	if err != nil {
		return c.truncatedError(ctx, err, "answering")
	}
	if err := json.Unmarshal(data, out); err != nil {
		return fmt.Errorf("read the response from the agent at %s to %s: %w", c.socket, path, err)
	}
	return nil
}
