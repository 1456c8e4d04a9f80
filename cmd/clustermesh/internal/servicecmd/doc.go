// Package servicecmd implements the commands for Services, the L7 proxy, gateways
// and global DNS, and the checks before a migration.
package servicecmd
