package packed

import (
	"encoding/binary"
	"fmt"
	"maps"
	"math/bits"
	"net/netip"
	"reflect"
	"slices"
)

// Codec converts between a struct and a record. The record's first field is a
// key, and the others are the struct's fields, with nested structs flattened.
// It is derived from the type, so a new field cannot be forgotten.
type Codec[T any] struct{ fields []field }

type field struct {
	index []int
	coder
}

// coder converts one addressable value. decode gets exactly the bytes that
// encode appended, and retains none of them.
type coder struct {
	encode func(data []byte, v reflect.Value) []byte
	decode func(data []byte, v reflect.Value)
}

// NewCodec returns the codec of a struct. It supports exported fields that are
// strings, integers, booleans, IP addresses and prefixes, maps of strings, and
// structs, slices and pointers of those.
func NewCodec[T any]() (*Codec[T], error) {
	t := reflect.TypeFor[T]()
	fields, err := fieldsOf(t, nil)
	if err != nil {
		return nil, fmt.Errorf("cannot pack %s: %w", t, err)
	}
	if len(fields) >= MaxFields {
		return nil, fmt.Errorf("cannot pack %s: it has more than %d fields", t, MaxFields-1)
	}
	return &Codec[T]{fields}, nil
}

// Field returns the position in a record of the struct's field with this name. It
// panics if there is none.
func (c *Codec[T]) Field(name string) int {
	want, _ := reflect.TypeFor[T]().FieldByName(name)
	i := slices.IndexFunc(c.fields, func(f field) bool { return slices.Equal(f.index, want.Index) })
	if i < 0 {
		panic("packed: no field " + name)
	}
	return 1 + i
}

// Encode returns the record for an object.
func (c *Codec[T]) Encode(key string, object *T) [][]byte {
	return c.EncodeTo(new(Scratch), key, object)
}

// Scratch is the memory of a record. The zero value is ready to use.
type Scratch struct {
	record [][]byte
	data   []byte
}

// EncodeTo is like Encode. The record is valid until s is used again.
func (c *Codec[T]) EncodeTo(s *Scratch, key string, object *T) [][]byte {
	v := reflect.ValueOf(object).Elem()
	data := append(slices.Grow(s.data[:0], 256), key...)
	record := append(slices.Grow(s.record[:0], 1+len(c.fields)), data)
	for _, f := range c.fields {
		start := len(data)
		data = f.encode(data, f.of(v))
		record = append(record, data[start:])
	}
	s.record = record
	s.data = data
	return record
}

// Decode sets the object's fields that have a bit in changed. It does not write
// through the object's slices, maps and pointers, so copies of it remain intact.
func (c *Codec[T]) Decode(object *T, record [][]byte, changed uint64) {
	v := reflect.ValueOf(object).Elem()
	for changed >>= 1; changed != 0; changed &= changed - 1 {
		i := bits.TrailingZeros64(changed)
		c.fields[i].decode(record[i+1], c.fields[i].of(v))
	}
}

var (
	ipTypes = []reflect.Type{
		reflect.TypeFor[netip.Addr](), reflect.TypeFor[netip.Prefix](), reflect.TypeFor[netip.AddrPort](),
	}
	stringMapType = reflect.TypeFor[map[string]string]()
)

// fieldsOf flattens a value at the given index path.
func fieldsOf(t reflect.Type, index []int) (fields []field, err error) {
	if t.Kind() != reflect.Struct || slices.Contains(ipTypes, t) {
		c, err := coderOf(t)
		return []field{{index, c}}, err
	}
	for i := range t.NumField() {
		f := t.Field(i)
		if !f.IsExported() {
			return nil, fmt.Errorf("field %s of %s is not exported", f.Name, t)
		}
		inner, err := fieldsOf(f.Type, append(slices.Clone(index), i))
		if err != nil {
			return nil, fmt.Errorf("field %s: %w", f.Name, err)
		}
		fields = append(fields, inner...)
	}
	return fields, nil
}

func coderOf(t reflect.Type) (coder, error) {
	switch zero := reflect.Zero(t); {
	case slices.Contains(ipTypes, t):
		return coder{encodeIP, decodeIP}, nil
	case t.Kind() == reflect.String:
		return coder{
			func(data []byte, v reflect.Value) []byte { return append(data, v.String()...) },
			func(data []byte, v reflect.Value) {
				if v.String() != string(data) { // Each page repeats all fields.
					v.SetString(string(data))
				}
			},
		}, nil
	case t.Kind() == reflect.Bool:
		return coder{encodeBool, func(data []byte, v reflect.Value) { v.SetBool(len(data) > 0) }}, nil
	case zero.CanUint():
		return coder{
			func(data []byte, v reflect.Value) []byte { return binary.AppendUvarint(data, v.Uint()) },
			func(data []byte, v reflect.Value) { n, _ := binary.Uvarint(data); v.SetUint(n) },
		}, nil
	case zero.CanInt():
		return coder{
			func(data []byte, v reflect.Value) []byte { return binary.AppendVarint(data, v.Int()) },
			func(data []byte, v reflect.Value) { n, _ := binary.Varint(data); v.SetInt(n) },
		}, nil
	case t.Kind() == reflect.Slice:
		fields, err := fieldsOf(t.Elem(), nil)
		return sliceCoder(fields), err
	case t.Kind() == reflect.Map && t.ConvertibleTo(stringMapType):
		return coder{encodeMap, decodeMap}, nil
	case t.Kind() == reflect.Pointer:
		fields, err := fieldsOf(t.Elem(), nil)
		return pointerCoder(fields), err
	}
	return coder{}, fmt.Errorf("type %s is not supported", t)
}

func encodeBool(data []byte, v reflect.Value) []byte {
	if v.Bool() {
		return append(data, 1)
	}
	return data
}

// Neither of these can fail: the input of one is the output of the other.

func encodeIP(data []byte, v reflect.Value) []byte {
	switch ip := v.Addr().Interface().(type) {
	case *netip.Addr:
		data, _ = ip.AppendBinary(data)
	case *netip.Prefix:
		data, _ = ip.AppendBinary(data)
	case *netip.AddrPort:
		if ip.IsValid() { // Most are not, and the port would take two bytes.
			data, _ = ip.AppendBinary(data)
		}
	}
	return data
}

func decodeIP(data []byte, v reflect.Value) {
	switch ip := v.Addr().Interface().(type) {
	case *netip.Addr:
		_ = ip.UnmarshalBinary(data)
	case *netip.Prefix:
		_ = ip.UnmarshalBinary(data)
	case *netip.AddrPort:
		*ip = (netip.AddrPort{})
		if len(data) > 0 {
			_ = ip.UnmarshalBinary(data)
		}
	}
}

// encodeMap encodes nil as nothing, and other maps as their length and their
// sorted keys and values.
func encodeMap(data []byte, v reflect.Value) []byte {
	if v.IsNil() {
		return data
	}
	m := v.Convert(stringMapType).Interface().(map[string]string)
	data = binary.AppendUvarint(data, uint64(len(m)))
	for _, key := range slices.Sorted(maps.Keys(m)) {
		for _, text := range [...]string{key, m[key]} {
			data = append(binary.AppendUvarint(data, uint64(len(text))), text...)
		}
	}
	return data
}

func decodeMap(data []byte, v reflect.Value) {
	if len(data) == 0 {
		v.SetZero()
		return
	}
	length, at := binary.Uvarint(data)
	m := make(map[string]string, length)
	all := string(data)
	next := func() string {
		size, n := binary.Uvarint(data[at:])
		at += n + int(size)
		return all[at-int(size) : at]
	}
	for range length {
		key := next()
		m[key] = next()
	}
	v.Set(reflect.ValueOf(m))
}

// sliceCoder encodes nil as nothing, and other slices as length and elements.
func sliceCoder(element nested) coder {
	return coder{func(data []byte, v reflect.Value) []byte {
		if v.IsNil() {
			return data
		}
		data = binary.AppendUvarint(data, uint64(v.Len()))
		for i := range v.Len() {
			data = element.encode(data, v.Index(i))
		}
		return data
	}, func(data []byte, v reflect.Value) {
		if len(data) == 0 {
			v.SetZero()
			return
		}
		length, n := binary.Uvarint(data)
		data = data[n:]
		if length == 0 {
			v.Set(reflect.MakeSlice(v.Type(), 0, 0))
			return
		}
		// Unlike MakeSlice, this does not allocate a slice header.
		v.SetZero()
		v.Grow(int(length))
		v.SetLen(int(length))
		v.SetCap(int(length))
		for i := range v.Len() {
			data = element.decode(data, v.Index(i))
		}
	}}
}

// pointerCoder encodes nil as nothing, and other pointers as 1 and their target.
func pointerCoder(target nested) coder {
	return coder{func(data []byte, v reflect.Value) []byte {
		if v.IsNil() {
			return data
		}
		return target.encode(append(data, 1), v.Elem())
	}, func(data []byte, v reflect.Value) {
		v.SetZero()
		if len(data) > 0 {
			v.Set(reflect.New(v.Type().Elem()))
			target.decode(data[1:], v.Elem())
		}
	}}
}

// nested encodes several fields as one, each preceded by its length.
type nested []field

func (fields nested) encode(data []byte, v reflect.Value) []byte {
	for _, f := range fields {
		start := len(data)
		data = f.encode(append(data, 0), f.of(v)) // Most lengths take one byte.
		if length := len(data) - start - 1; length < 0x80 {
			data[start] = byte(length)
		} else {
			data = slices.Replace(data, start, start+1, binary.AppendUvarint(nil, uint64(length))...)
		}
	}
	return data
}

func (fields nested) decode(data []byte, v reflect.Value) (rest []byte) {
	for _, f := range fields {
		length, n := binary.Uvarint(data)
		f.decode(data[n:][:length], f.of(v))
		data = data[n:][length:]
	}
	return data
}

// of returns the field of v, or v if that is not a struct with fields.
func (f field) of(v reflect.Value) reflect.Value {
	for _, i := range f.index {
		v = v.Field(i)
	}
	return v
}
