package wireguard

// unreachableMTU06 is the MTU of a slot's unreachable default route, where it has no effect.
// After a rollback, the difference makes 0.6.0 replace the route with one of marks.OwnProtocol. Its
// uninstall finds no other, and this route is the only one that outlives our devices.
const unreachableMTU06 = 1500
