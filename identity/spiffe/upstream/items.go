package upstream

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
)

// Names of a Secret's items, or of a directory's files.
const (
	itemToken, itemRoleID, itemSecretID = "token", "role-id", "secret-id"
	// itemServerCA verifies Vault's HTTPS certificate.
	itemServerCA = "ca.crt"
	// itemRoots replaces the roots that the upstream names.
	itemRoots = "roots.crt"
)

// Items reads an upstream's credentials and CA certificates. It is called for
// each attempt, so that they can be replaced without a restart.
type Items func(context.Context) (map[string][]byte, error)

// DirItems reads the files in dir. There are none if dir is empty.
func DirItems(dir string) Items {
	return func(context.Context) (map[string][]byte, error) {
		if dir == "" {
			return nil, nil
		}
		if _, err := os.Stat(dir); err != nil {
			return nil, err
		}
		items := map[string][]byte{}
		for _, name := range []string{itemToken, itemRoleID, itemSecretID, itemServerCA, itemRoots} {
			data, err := os.ReadFile(filepath.Join(dir, name))
			if err != nil && !errors.Is(err, fs.ErrNotExist) {
				return nil, err
			}
			items[name] = data
		}
		return items, nil
	}
}
