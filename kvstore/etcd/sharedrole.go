package etcd

import (
	"context"
	"slices"

	"go.etcd.io/etcd/api/v3/authpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"causeway/kvstore/internal/protocol"
)

// Role is an etcd role that many users share.
type Role struct {
	Name string
	// Read and Write are key prefixes. Write includes reading.
	Read, Write []string
}

// PrepareRole is like Prepare, but creates or updates a role instead of the agent
// user.
func (a *Access) PrepareRole(ctx context.Context, role Role) error {
	if err := checkUser(role.Name); err != nil {
		return err
	}
	return a.prepare(ctx, role.Name, func() error { return a.setRole(ctx, role) })
}

// setRole changes only what differs, because each change ends its users' watches.
func (a *Access) setRole(ctx context.Context, role Role) error {
	if err := a.addRole(ctx, role.Name); err != nil {
		return err
	}
	has, err := a.permissions(ctx, role.Name)
	if err != nil {
		return err
	}
	for _, prefix := range slices.Concat(role.Read, role.Write) {
		kind := authpb.Permission_READ
		end := clientv3.GetPrefixRangeEnd(prefix)
		if slices.Contains(role.Write, prefix) {
			kind = authpb.Permission_READWRITE
		}
		sameRange := func(p *authpb.Permission) bool { return string(p.Key) == prefix && string(p.RangeEnd) == end }
		if i := slices.IndexFunc(has, sameRange); i >= 0 {
			same := has[i].PermType == kind
			has = slices.Delete(has, i, i+1)
			if same {
				continue
			}
		}
		err := a.do(ctx, "grant a permission to role", role.Name, nil, func(ctx context.Context) error {
			_, err := a.client.RoleGrantPermission(ctx, role.Name, prefix, end, clientv3.PermissionType(kind))
			return err
		})
		if err != nil {
			return err
		}
	}
	for _, p := range has {
		if err := a.revokePermission(ctx, role.Name, p); err != nil {
			return err
		}
	}
	return nil
}

// AddUser creates a user with a shared role, unless it exists. Revoke removes it.
func (a *Access) AddUser(ctx context.Context, user, role string) error {
	if err := checkUser(user); err != nil {
		return err
	}
	if roles, err := a.roles(ctx, user); err != nil || slices.Contains(roles, role) {
		return err
	}
	if err := a.addUser(ctx, user); err != nil {
		return err
	}
	return a.do(ctx, "grant role "+role+" to user", user, nil, func(ctx context.Context) error {
		_, err := a.client.UserGrantRole(ctx, user, role)
		return err
	})
}

// Users returns the names of all users.
func (a *Access) Users(ctx context.Context) (users []string, err error) {
	err = a.do(ctx, "list users as", protocol.RootUser, nil, func(ctx context.Context) error {
		resp, err := a.client.UserList(ctx)
		if err == nil {
			users = resp.Users
		}
		return err
	})
	return users, err
}
