package journal

import (
	"bufio"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"hash/maphash"
	"io"
	"os"
	"slices"
)

// docs/develop/formats.md specifies the format.
const (
	magic            = "CWJ1"
	headerSize       = 32
	recordHeaderSize = 12
	// deletedLength is the value length of a deletion.
	deletedLength = 1<<32 - 1
	// maxRecord is far above etcd's largest entry. It limits what a damaged length
	// can allocate.
	maxRecord = 64 << 20

	bufferSize = 32 << 10
)

var (
	order      = binary.BigEndian
	castagnoli = crc32.MakeTable(crc32.Castagnoli)
)

// header is the start of the file. Overwriting it commits the records before
// length, which tells an interrupted write from a truncated file.
type header struct {
	owner    uint64
	length   int64
	revision int64
}

func (h header) write(file *os.File) error {
	b := append(make([]byte, 0, headerSize), magic...)
	b = order.AppendUint64(b, h.owner)
	b = order.AppendUint64(b, uint64(h.length))
	b = order.AppendUint64(b, uint64(h.revision))
	_, err := file.WriteAt(order.AppendUint32(b, crc32.Checksum(b, castagnoli)), 0)
	return err
}

func readHeader(file *os.File, owner uint64) (header, error) {
	b := make([]byte, headerSize)
	if _, err := file.ReadAt(b, 0); err != nil {
		return header{}, fmt.Errorf("read the header: %w", err)
	}
	h := header{owner: order.Uint64(b[4:]), length: int64(order.Uint64(b[12:])), revision: int64(order.Uint64(b[20:]))}
	switch {
	case string(b[:4]) != magic || order.Uint32(b[28:]) != crc32.Checksum(b[:28], castagnoli) || h.length < headerSize:
		return header{}, errors.New("the header is damaged, or of another version")
	case h.owner != owner:
		return header{}, errors.New("it was written for another node, cluster or connection")
	}
	return h, nil
}

// record is an encoded change: checksum, key length, value length, key and value.
type record []byte

func appendRecord(b []byte, key string, value []byte, deleted bool) []byte {
	start := len(b)
	length := uint32(len(value))
	if deleted {
		length = deletedLength
	}
	b = order.AppendUint32(order.AppendUint32(order.AppendUint32(b, 0), uint32(len(key))), length)
	b = append(append(b, key...), value...)
	order.PutUint32(b[start:], crc32.Checksum(b[start+4:], castagnoli))
	return b
}

func (r record) keyEnd() int64 { return recordHeaderSize + int64(order.Uint32(r[4:])) }
func (r record) deleted() bool { return order.Uint32(r[8:]) == deletedLength }
func (r record) key() []byte   { return r[recordHeaderSize:r.keyEnd()] }
func (r record) value() []byte { return r[r.keyEnd():] }

// readRecord reads the next record into the memory of r.
func readRecord(in io.Reader, r record) (record, error) {
	r = slices.Grow(r[:0], recordHeaderSize)[:recordHeaderSize]
	if _, err := io.ReadFull(in, r); err != nil {
		return nil, err
	}
	size := r.keyEnd()
	if !r.deleted() {
		size += int64(order.Uint32(r[8:]))
	}
	if size > maxRecord {
		return nil, errors.New("invalid length")
	}
	r = slices.Grow(r, int(size)-len(r))[:size]
	if _, err := io.ReadFull(in, r[recordHeaderSize:]); err != nil {
		return nil, err
	}
	if order.Uint32(r) != crc32.Checksum(r[4:], castagnoli) {
		return nil, errors.New("wrong checksum")
	}
	return r, nil
}

// scan visits the records before length. A record is valid only during the call.
func scan(file io.ReaderAt, length int64, visit func(offset int64, r record) error) (err error) {
	in := bufio.NewReaderSize(io.NewSectionReader(file, headerSize, length-headerSize), bufferSize)
	var r record
	for offset := int64(headerSize); offset < length; offset += int64(len(r)) {
		if r, err = readRecord(in, r); err != nil {
			return fmt.Errorf("record at byte %d: %w", offset, err)
		}
		if err := visit(offset, r); err != nil {
			return err
		}
	}
	return nil
}

// scanLive visits the last record of each key that was not deleted. It holds only
// a 64-bit hash of each key. The seed is secret, so a peer cannot choose keys that
// collide.
func scanLive(file io.ReaderAt, length int64, visit func(record) error) error {
	seed := maphash.MakeSeed()
	last := map[uint64]int64{}
	err := scan(file, length, func(offset int64, r record) error {
		if hash := maphash.Bytes(seed, r.key()); r.deleted() {
			delete(last, hash)
		} else {
			last[hash] = offset
		}
		return nil
	})
	if err != nil {
		return err
	}
	return scan(file, length, func(offset int64, r record) error {
		if last[maphash.Bytes(seed, r.key())] != offset {
			return nil
		}
		return visit(r)
	})
}
