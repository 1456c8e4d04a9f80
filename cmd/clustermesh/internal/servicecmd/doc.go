// Package servicecmd implements the commands for Services, the L7 proxy, gateways
// and global DNS.
package servicecmd
