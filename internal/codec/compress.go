package codec

import (
	"bytes"
	"fmt"

	"github.com/klauspost/compress/zstd"
)

// zstdMagic starts every Zstandard frame (RFC 8878, section 3.1.1). No JSON
// document starts with it.
var zstdMagic = []byte{0x28, 0xb5, 0x2f, 0xfd}

// Values are small, so a larger window or more tables would save only a few
// percent. Both codecs are fully initialized at startup, because channels
// created lazily could not be shared between testing/synctest bubbles.
var (
	compressor   = newCompressor()
	decompressor = must(zstd.NewReader(nil, zstd.WithDecoderConcurrency(1), zstd.WithDecoderLowmem(true),
		zstd.WithDecoderMaxMemory(MaxValue), zstd.WithDecoderMaxWindow(MaxValue)))
)

func newCompressor() *zstd.Encoder {
	c := must(zstd.NewWriter(nil, zstd.WithEncoderConcurrency(1), zstd.WithWindowSize(MaxValue),
		zstd.WithLowerEncoderMem(true), zstd.WithEncoderLevel(zstd.SpeedFastest)))
	c.EncodeAll(zstdMagic, nil)
	return c
}

// must unwraps the result of a constructor that cannot fail, because its
// options are constants.
func must[T any](v T, err error) T {
	if err != nil {
		panic("codec: " + err.Error())
	}
	return v
}

func Compress(value []byte) []byte { return compressor.EncodeAll(value, nil) }

// Expand returns a stored value as JSON, decompressing it if necessary.
// Decompressed output is limited to [MaxValue] bytes.
func Expand(value []byte) ([]byte, error) { return ExpandInto(nil, value) }

// ExpandInto is Expand with an empty buffer for the result.
func ExpandInto(buffer, value []byte) ([]byte, error) {
	if !bytes.HasPrefix(value, zstdMagic) {
		return value, nil
	}
	if len(value) > MaxValue {
		return nil, fmt.Errorf("value has %d bytes, at most %d are allowed", len(value), MaxValue)
	}
	expanded, err := decompressor.DecodeAll(value, buffer)
	if err != nil {
		return nil, fmt.Errorf("value cannot be decompressed to at most %d bytes: %w", MaxValue, err)
	}
	return expanded, nil
}
