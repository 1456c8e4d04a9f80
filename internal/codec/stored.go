// Package codec decodes and compresses the values in etcd and in gossip, within one size limit.
package codec

import (
	"errors"
	"fmt"

	"sigs.k8s.io/json"
)

// MaxValue bounds a stored value, in bytes, as JSON. The largest that Causeway
// writes, a slice of MaxSliceBackends, is about a fifth of it.
const MaxValue = 64 << 10

// Unmarshal decodes one JSON document of at most [MaxValue] bytes into v. It
// rejects trailing data, duplicate fields and type mismatches, and ignores
// unknown fields for forward compatibility. Field names are case-sensitive.
func Unmarshal(value []byte, v any) error {
	if len(value) > MaxValue {
		return fmt.Errorf("value has %d bytes, at most %d are allowed", len(value), MaxValue)
	}
	strict, err := json.UnmarshalStrict(value, v, json.DisallowDuplicateFields)
	if err != nil {
		return fmt.Errorf("value is not the expected JSON: %w", err)
	}
	if len(strict) > 0 {
		return fmt.Errorf("value is not the expected JSON: %w", errors.Join(strict...))
	}
	return nil
}
