package routing

import (
	"encoding/json"
	"fmt"
	"net/url"
	"strings"
)

// Table is a type of row.
type Table string

// The types of rows, as they appear in etcd keys.
const (
	Gateways      Table = "gateways"
	ListenerLists Table = "listeners"
	Routes        Table = "routes"
	Certificates  Table = "certificates"
	Announcements Table = "announcements"
	Passwords     Table = "passwords"
)

const (
	// RowsPrefix is the etcd prefix of all rows. Peers cannot read it.
	RowsPrefix = "causeway/private/v1/gateway/rows/"
	// SyncedKey exists once a controller has written all rows. Until then, an
	// absent row may have been lost with etcd's data, so it is not deleted.
	SyncedKey = RowsPrefix + "synced"
	// MaxRow is the size limit of an encoded row, in bytes.
	MaxRow = 1 << 20
)

// Key identifies a row.
type Key struct {
	Table Table `json:"table"`
	ID    ID    `json:"id"`
}

// String returns the row's etcd key.
func (k Key) String() string {
	return RowsPrefix + string(k.Table) + "/" + k.ID.Kind + "/" + k.ID.Namespace + "/" + url.PathEscape(k.ID.Name)
}

// ParseKey is the inverse of [Key.String].
func ParseKey(key string) (Key, error) {
	rest, ours := strings.CutPrefix(key, RowsPrefix)
	if parts := strings.Split(rest, "/"); ours && len(parts) == 4 {
		if name, err := url.PathUnescape(parts[3]); err == nil {
			return Key{Table(parts[0]), ID{parts[1], parts[2], name}}, nil
		}
	}
	return Key{}, fmt.Errorf("key %q does not name a gateway row", key)
}

// Change writes or deletes one row. Exactly one field is set.
type Change struct {
	Gateway      *Gateway      `json:"gateway,omitempty"`
	Listeners    *Listeners    `json:"listeners,omitempty"`
	Route        *Route        `json:"route,omitempty"`
	Certificate  *Certificate  `json:"certificate,omitempty"`
	Announcement *Announcement `json:"announcement,omitempty"`
	Users        *Users        `json:"users,omitempty"`
	Gone         *Key          `json:"gone,omitempty"`
}

// Key returns the key of the row that changes.
func (c Change) Key() Key {
	switch {
	case c.Gateway != nil:
		return Key{Gateways, c.Gateway.ID}
	case c.Listeners != nil:
		return Key{ListenerLists, c.Listeners.ID}
	case c.Route != nil:
		return Key{Routes, c.Route.ID}
	case c.Certificate != nil:
		return Key{Certificates, c.Certificate.ID}
	case c.Announcement != nil:
		return Key{Announcements, c.Announcement.ID}
	case c.Users != nil:
		return Key{Passwords, c.Users.ID}
	case c.Gone != nil:
		return *c.Gone
	}
	return Key{}
}

// rows returns the number of rows that c writes.
func (c Change) rows() (n int) {
	for _, set := range []bool{
		c.Gateway != nil, c.Listeners != nil, c.Route != nil, c.Certificate != nil, c.Announcement != nil, c.Users != nil,
	} {
		if set {
			n++
		}
	}
	return n
}

// Encode returns the etcd value of a change that writes a row.
func (c Change) Encode() ([]byte, error) {
	value, err := json.Marshal(c)
	if err == nil && len(value) > MaxRow {
		err = fmt.Errorf("the configuration of %s takes %d bytes, and the limit is %d: split it",
			c.Key().ID, len(value), MaxRow)
	}
	return value, err
}

// Decode parses an etcd entry under [RowsPrefix], other than [SyncedKey].
func Decode(key string, value []byte) (Change, error) {
	var c Change
	if len(value) > MaxRow || json.Unmarshal(value, &c) != nil {
		// The decoder's message may quote the value, which may be a private key.
		return Change{}, fmt.Errorf("the value of %q is not a gateway row", key)
	}
	if c.Gone != nil || c.rows() != 1 || c.Key().String() != key {
		return Change{}, fmt.Errorf("the value of %q does not match its key", key)
	}
	return c, nil
}
