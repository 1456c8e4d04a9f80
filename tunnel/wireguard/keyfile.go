package wireguard

import (
	"bytes"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"

	"golang.zx2c4.com/wireguard/wgctrl/wgtypes"

	"causeway/internal/atomicfile"
)

// keyFile returns the path of a slot's private key. The file holds one line of
// base64, as written by "wg genkey".
func keyFile(dir string, slot uint8) string {
	return filepath.Join(dir, fmt.Sprintf("wireguard-%d.key", slot))
}

// loadKey reads a private key from a file that only its owner may access.
// Errors never contain key material.
func loadKey(path string) (wgtypes.Key, error) {
	file, err := os.Open(path)
	if err != nil {
		return wgtypes.Key{}, fmt.Errorf("reading WireGuard's private key: %w", err)
	}
	defer file.Close()
	info, err := file.Stat()
	if err != nil {
		return wgtypes.Key{}, fmt.Errorf("reading WireGuard's private key: %w", err)
	}
	if info.Mode().Perm()&0o077 != 0 {
		return wgtypes.Key{}, fmt.Errorf("WireGuard's private key %s is readable by other users (mode %04o): "+
			"run chmod 600 on it, or remove it to get a new key if it may have leaked",
			path, info.Mode().Perm())
	}
	text, err := io.ReadAll(io.LimitReader(file, 256))
	if err != nil {
		return wgtypes.Key{}, fmt.Errorf("reading WireGuard's private key: %w", err)
	}
	key, err := parsePrivateKey(text)
	if err != nil {
		return wgtypes.Key{}, fmt.Errorf("WireGuard's private key %s: %w: restore it, or remove it to get a new one",
			path, err)
	}
	return key, nil
}

func parsePrivateKey(text []byte) (wgtypes.Key, error) {
	raw, err := base64.StdEncoding.Strict().DecodeString(string(bytes.TrimSpace(text)))
	if err != nil {
		return wgtypes.Key{}, errors.New("it is not base64")
	}
	if len(raw) != wgtypes.KeyLen {
		return wgtypes.Key{}, fmt.Errorf("it has %d bytes, want %d", len(raw), wgtypes.KeyLen)
	}
	if bytes.Equal(raw, make([]byte, wgtypes.KeyLen)) {
		return wgtypes.Key{}, errors.New("it is all zeros")
	}
	return wgtypes.Key(raw), nil
}

// makeKey generates a private key and writes it durably to path.
func makeKey(path string) (wgtypes.Key, error) {
	key, err := wgtypes.GeneratePrivateKey()
	if err != nil {
		return wgtypes.Key{}, fmt.Errorf("generate a WireGuard key: %w", err)
	}
	if err := writeState(path, []byte(key.String()+"\n")); err != nil {
		return wgtypes.Key{}, fmt.Errorf("writing WireGuard's private key: %w", err)
	}
	return key, nil
}

// writeState atomically and durably replaces a state file, with mode 0600.
func writeState(path string, data []byte) error {
	if err := atomicfile.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		return err
	}
	return atomicfile.Write(path, data, 0o600)
}
