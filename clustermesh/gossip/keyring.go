package gossip

import (
	"bufio"
	"bytes"
	"crypto/rand"
	"crypto/sha256"
	"encoding/base64"
	"encoding/hex"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"strconv"
	"strings"

	"github.com/hashicorp/memberlist"

	"causeway/internal/atomicfile"
)

// maxKeys limits the size of the keyring. A rotation needs two keys.
const maxKeys = 8

// keySize is the size of a gossip key in bytes, for AES-256.
const keySize = 32

// NewKey generates a random gossip key.
func NewKey() []byte {
	key := make([]byte, keySize)
	_, _ = rand.Read(key) // never fails: crypto/rand crashes the program instead
	return key
}

// Fingerprint returns the first 8 hex digits of a key's SHA-256, which identify
// the key without revealing it.
func Fingerprint(key []byte) string {
	sum := sha256.Sum256(key)
	return hex.EncodeToString(sum[:4])
}

// ParseKey decodes a base64 gossip key. Errors never contain the key.
func ParseKey(text string) ([]byte, error) {
	key, err := base64.StdEncoding.DecodeString(strings.TrimSpace(text))
	if err != nil || len(key) != keySize {
		return nil, fmt.Errorf(
			"a gossip key must be %d bytes in base64; generate one with: head -c %d /dev/urandom | base64",
			keySize, keySize)
	}
	return key, nil
}

// keyFile is the path of the file that holds the keyring, primary key first.
type keyFile string

func (f keyFile) read() (ring Ring, err error) {
	info, err := os.Stat(string(f))
	if err != nil {
		return ring, fmt.Errorf("gossip keys: %w", err)
	}
	if info.Mode().Perm()&0o077 != 0 {
		return ring, fmt.Errorf("gossip keys: %s is readable by other users (mode %04o); run chmod 600 on it",
			f, info.Mode().Perm())
	}
	data, err := os.ReadFile(string(f))
	if err != nil {
		return ring, fmt.Errorf("gossip keys: %w", err)
	}
	lines := bufio.NewScanner(bytes.NewReader(data))
	for n := 1; lines.Scan(); n++ {
		line := strings.TrimSpace(lines.Text())
		if at, is := strings.CutPrefix(line, changedLine); is {
			// A line without a valid time is an ordinary comment.
			if at, err := strconv.ParseUint(at, 10, 64); err == nil && at <= maxRingAt {
				ring.At = at
			}
		}
		if line != "" && !strings.HasPrefix(line, "#") {
			key, err := ParseKey(line)
			if err != nil {
				return ring, fmt.Errorf("%s:%d: %w", f, n, err)
			}
			ring.Keys = append(ring.Keys, key)
		}
	}
	return ring, checkKeys(ring.Keys)
}

// changedLine starts the comment that records Ring.At.
const changedLine = "# changed "

// readOrCreate reads the keyring, creating the file with one new key if it is
// missing.
func (f keyFile) readOrCreate() (Ring, error) {
	ring, err := f.read()
	if !errors.Is(err, fs.ErrNotExist) {
		return ring, err
	}
	ring = Ring{Keys: [][]byte{NewKey()}}
	if err := f.write(ring); err != nil {
		return ring, fmt.Errorf("%w; gossip.keyFile must be in a directory that this agent can write to", err)
	}
	return ring, nil
}

// write replaces the file atomically.
func (f keyFile) write(ring Ring) error {
	var text strings.Builder
	if ring.At > 0 {
		fmt.Fprintf(&text, "%s%d\n", changedLine, ring.At)
	}
	for _, key := range ring.Keys {
		text.WriteString(base64.StdEncoding.EncodeToString(key) + "\n")
	}
	if err := atomicfile.Write(string(f), []byte(text.String()), 0o600); err != nil {
		return fmt.Errorf("gossip keys: %w", err)
	}
	return nil
}

func checkKeys(keys [][]byte) error {
	if len(keys) == 0 {
		return errors.New("gossip keys: none found")
	}
	if len(keys) > maxKeys {
		return fmt.Errorf("gossip keys: found %d, but the maximum is %d; remove old ones", len(keys), maxKeys)
	}
	for i, key := range keys {
		if len(key) != keySize {
			return fmt.Errorf("gossip keys: a key has %d bytes instead of %d", len(key), keySize)
		}
		if slices.ContainsFunc(keys[:i], func(other []byte) bool { return bytes.Equal(other, key) }) {
			return fmt.Errorf("gossip keys: %s is a duplicate", Fingerprint(key))
		}
	}
	return nil
}

// applyKeys replaces the contents of ring with keys, the first of which becomes
// the primary key.
func applyKeys(ring *memberlist.Keyring, keys [][]byte) error {
	for _, key := range keys {
		if err := ring.AddKey(key); err != nil {
			return err
		}
	}
	if err := ring.UseKey(keys[0]); err != nil {
		return err
	}
	for _, old := range slices.Clone(ring.GetKeys()) { // RemoveKey shifts the original
		if !slices.ContainsFunc(keys, func(key []byte) bool { return bytes.Equal(key, old) }) {
			if err := ring.RemoveKey(old); err != nil {
				return err
			}
		}
	}
	return nil
}

// fingerprints returns the keys' fingerprints, in order.
func fingerprints(keys [][]byte) []string {
	out := make([]string, len(keys))
	for i, key := range keys {
		out[i] = Fingerprint(key)
	}
	return out
}
