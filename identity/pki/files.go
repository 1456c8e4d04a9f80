package pki

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"causeway/internal/atomicfile"
)

// newSuffix marks a file that is about to replace the existing one.
const newSuffix = ".new"

// WriteFiles replaces a certificate and its key together, giving the key mode
// 0600. Both are fully written to disk before either is renamed into place, key
// first. If the machine crashes between the renames, [Ensure] completes the
// second.
func WriteFiles(certFile, keyFile string, p Pair) error {
	if _, err := p.TLS(); err != nil {
		return err
	}
	if err := writeNew(keyFile, p.Key, 0o600); err != nil {
		return err
	}
	if err := writeNew(certFile, p.Cert, 0o644); err != nil {
		return err
	}
	for _, file := range []string{keyFile, certFile} {
		if err := atomicfile.Rename(file+newSuffix, file); err != nil {
			return fmt.Errorf("pki: %w", err)
		}
	}
	return nil
}

// writeNew writes the replacement for file next to it.
func writeNew(file string, content []byte, mode fs.FileMode) error {
	if err := atomicfile.Write(file+newSuffix, content, mode); err != nil {
		return fmt.Errorf("pki: write %s: %w", file, err)
	}
	return nil
}

// files holds the paths of a certificate and its key.
type files struct{ cert, key string }

func filesOf(dir, name string) files {
	return files{filepath.Join(dir, name+".crt"), filepath.Join(dir, name+".key")}
}

// read returns the pair, first completing an interrupted replacement. A missing
// file yields a nil field.
func (f files) read() (Pair, error) {
	cert, err := readIfExists(f.cert)
	if err != nil {
		return Pair{}, err
	}
	key, err := readIfExists(f.key)
	if err != nil {
		return Pair{}, err
	}
	p := Pair{Cert: cert, Key: key}
	if key == nil || keyMatches(p) {
		return p, nil
	}
	next, err := readIfExists(f.cert + newSuffix)
	if err != nil {
		return Pair{}, err
	}
	if !keyMatches(Pair{Cert: next, Key: key}) {
		return p, nil
	}
	if err := atomicfile.Rename(f.cert+newSuffix, f.cert); err != nil {
		return Pair{}, fmt.Errorf("pki: %w", err)
	}
	return Pair{Cert: next, Key: key}, nil
}

// keyMatches reports whether the key matches the certificate.
func keyMatches(p Pair) bool {
	_, err := p.TLS()
	return err == nil
}

func readIfExists(file string) ([]byte, error) {
	content, err := os.ReadFile(file)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("pki: %w", err)
	}
	return content, nil
}
