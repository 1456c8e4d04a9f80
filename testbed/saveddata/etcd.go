package saveddata

import (
	"context"
	"fmt"
	"time"
	"unicode/utf8"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// Etcd is all that an etcd holds. It is the format of etcd.json.
type Etcd struct {
	At       time.Time `json:"at"`
	Revision int64     `json:"revision"`
	Keys     []Key     `json:"keys"`
	// Users has each user's roles.
	Users map[string][]string     `json:"users"`
	Roles map[string][]Permission `json:"roles"`
}

// Key is a key with its value, which is in Text unless it is not UTF-8.
type Key struct {
	Key    string `json:"key"`
	Text   string `json:"text,omitempty"`
	Binary []byte `json:"binary,omitempty"`
	// Lease is the ID of the key's lease, and TTL its full duration in seconds.
	Lease int64 `json:"lease,omitempty"`
	TTL   int64 `json:"ttl,omitempty"`
}

// Value returns the bytes that etcd had.
func (k Key) Value() string { return k.Text + string(k.Binary) }

// Permission is a role's access to a range of keys.
type Permission struct {
	Type     string `json:"type"`
	Key      string `json:"key"`
	RangeEnd string `json:"rangeEnd,omitempty"`
}

// DumpEtcd reads an etcd through a client of its user root.
func DumpEtcd(ctx context.Context, client *clientv3.Client) (*Etcd, error) {
	all, err := client.Get(ctx, "", clientv3.WithPrefix())
	if err != nil {
		return nil, fmt.Errorf("list etcd's keys: %w", err)
	}

	e := &Etcd{At: time.Now().UTC(), Revision: all.Header.Revision}
	for _, entry := range all.Kvs {
		key := Key{Key: string(entry.Key), Lease: entry.Lease}
		if utf8.Valid(entry.Value) {
			key.Text = string(entry.Value)
		} else {
			key.Binary = entry.Value
		}
		if key.Lease != 0 {
			lease, err := client.TimeToLive(ctx, clientv3.LeaseID(key.Lease))
			if err != nil {
				return nil, fmt.Errorf("read the lease of %s: %w", key.Key, err)
			}
			key.TTL = lease.GrantedTTL
		}
		e.Keys = append(e.Keys, key)
	}

	if err := e.dumpAccess(ctx, client); err != nil {
		return nil, fmt.Errorf("list etcd's users and roles: %w", err)
	}
	return e, nil
}

func (e *Etcd) dumpAccess(ctx context.Context, client *clientv3.Client) error {
	users, err := client.UserList(ctx)
	if err != nil {
		return err
	}
	e.Users = map[string][]string{}
	for _, name := range users.Users {
		user, err := client.UserGet(ctx, name)
		if err != nil {
			return err
		}
		e.Users[name] = user.Roles
	}

	roles, err := client.RoleList(ctx)
	if err != nil {
		return err
	}
	e.Roles = map[string][]Permission{}
	for _, name := range roles.Roles {
		role, err := client.RoleGet(ctx, name)
		if err != nil {
			return err
		}
		e.Roles[name] = []Permission{}
		for _, p := range role.Perm {
			e.Roles[name] = append(e.Roles[name], Permission{p.PermType.String(), string(p.Key), string(p.RangeEnd)})
		}
	}
	return nil
}
