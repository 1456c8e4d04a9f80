package daemoncmd

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"causeway/clustermesh/peering/castore"
	"causeway/clustermesh/peering/records"
	"causeway/cmd/clustermesh/internal/cli"
	"causeway/cmd/clustermesh/internal/render"
	"causeway/identity/pki"
	"causeway/internal/atomicfile"
	"causeway/observe/api"
)

// skipPeers removes the records of the named peers from a backup.
func skipPeers(b *api.Backup, names []string) error {
	for _, name := range slices.Compact(slices.Sorted(slices.Values(names))) {
		i := slices.IndexFunc(b.Entries, func(e api.BackupEntry) bool { return e.Key == records.PeerKey(name) })
		if i < 0 {
			return cli.UsageError("--skip-peer: the backup has no peer %q; --list-peers shows its peers", name)
		}
		b.Entries = slices.Delete(b.Entries, i, i+1)
	}
	return nil
}

// backupPeers returns the peers that restoring a backup grants access.
func backupPeers(b *api.Backup) (peers []records.Peer) {
	for _, e := range b.Entries {
		if p, err := records.DecodePeer(e.Key, e.Value); err == nil && p.State != records.Left {
			peers = append(peers, p)
		}
	}
	return peers
}

// withScope returns a peer's name and its scope.
func withScope(p records.Peer) string { return fmt.Sprintf("%s (%s)", p.Name(), p.Scope) }

// listBackupPeers keeps the scopes out of a pipe, where scripts expect only names.
func listBackupPeers(e *cli.Env, b *api.Backup) {
	for _, p := range backupPeers(b) {
		if e.Terminal {
			fmt.Fprintln(e.Out, withScope(p))
			continue
		}
		fmt.Fprintln(e.Out, p.Name())
		fmt.Fprintln(e.Err, withScope(p))
	}
}

// extractCA writes a backup's CA to a directory that has none.
func extractCA(e *cli.Env, b *api.Backup, dir string) error {
	i := slices.IndexFunc(b.Entries, func(e api.BackupEntry) bool { return e.Key == castore.Key })
	if i < 0 {
		return errors.New("the backup contains no CA")
	}
	ca, err := castore.Decode(b.Entries[i].Value)
	if err != nil {
		return fmt.Errorf("the backup is damaged: %w", err)
	}
	if err := atomicfile.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	cert := filepath.Join(dir, pki.FileAuthority+".crt")
	key := filepath.Join(dir, pki.FileAuthority+".key")
	for _, name := range []string{cert, key} {
		if _, err := os.Lstat(name); !errors.Is(err, fs.ErrNotExist) {
			return fmt.Errorf("%s already exists: give --extract-ca another directory", name)
		}
	}
	if err := pki.WriteFiles(cert, key, pki.Pair{Cert: ca.CertPEM(), Key: ca.KeyPEM()}); err != nil {
		return err
	}
	fmt.Fprintf(e.Out, "wrote ca.crt and ca.key of cluster %s to %s; nothing was restored\n", render.Printable(b.Cluster), render.Printable(dir))
	return nil
}
