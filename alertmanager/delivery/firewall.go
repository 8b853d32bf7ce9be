package delivery

import (
	"net/netip"
	"slices"
)

// Firewall selects the addresses that a tenant's receivers may have. Public addresses are always allowed.
type Firewall struct {
	// Allowed is the setting ruler.receiver_allowed_networks.
	Allowed []netip.Prefix
	// Private allows private and loopback addresses, but not link-local or cloud metadata addresses.
	Private bool
}

// reservedNetworks lists the networks that only Firewall.Allowed can open.
var reservedNetworks = []netip.Prefix{
	// Metadata services outside of the link-local range.
	netip.MustParsePrefix("100.100.100.200/32"), netip.MustParsePrefix("168.63.129.16/32"),
	netip.MustParsePrefix("fd00:ec2::/32"), netip.MustParsePrefix("fd20:ce::254/128"),
	netip.MustParsePrefix("fd00:42::42/128"), netip.MustParsePrefix("fd00:a9fe:a9fe::1/128"),
	netip.MustParsePrefix("fd00:c1::a9fe:a9fe/128"),

	// Special-purpose ranges, which sites use internally or which tunnel to IPv4.
	netip.MustParsePrefix("0.0.0.0/8"), netip.MustParsePrefix("192.0.0.0/24"),
	netip.MustParsePrefix("192.0.2.0/24"), netip.MustParsePrefix("192.88.99.0/24"),
	netip.MustParsePrefix("198.18.0.0/15"), netip.MustParsePrefix("198.51.100.0/24"),
	netip.MustParsePrefix("203.0.113.0/24"), netip.MustParsePrefix("240.0.0.0/4"),
	netip.MustParsePrefix("2001::/23"), netip.MustParsePrefix("2001:db8::/32"),
	netip.MustParsePrefix("2002::/16"), netip.MustParsePrefix("3fff::/20"),
}

const (
	carrierNAT = "100.64.0.0/10"
	nat64      = "64:ff9b::/96" // An IPv6-only cluster reaches IPv4 hosts through this network.
	publicIPv6 = "2000::/3"
)

func (f Firewall) allows(ip netip.Addr) bool {
	ip = ip.Unmap().WithZone("")
	in := func(network netip.Prefix) bool { return network.Contains(ip) }
	switch {
	case slices.ContainsFunc(f.Allowed, in):
		return true
	case slices.ContainsFunc(reservedNetworks, in):
		return false
	case in(netip.MustParsePrefix(nat64)):
		return Firewall{}.allows(netip.AddrFrom4([4]byte(ip.AsSlice()[12:])))
	case ip.IsPrivate(), ip.IsLoopback(), in(netip.MustParsePrefix(carrierNAT)):
		return f.Private
	}
	return ip.IsGlobalUnicast() && (ip.Is4() || in(netip.MustParsePrefix(publicIPv6)))
}
