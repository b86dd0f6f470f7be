package doctor

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"

	"fermata/cmd/internal/config"
	"fermata/internal/kernelnet"
)

const (
	ethernetMTU = 1500 // which networks with an uplink have
	jumboMTU    = 8000 // from which packets are so few that offloads matter little
)

// tunnelOffloads let a long packet pass the kernels of both nodes in one piece. The names are those of ethtool -K.
var tunnelOffloads = []string{"tx-udp_tnl-csum-segmentation", "rx-gro"}

// KernelNetwork checks an agent's settings for the transport kernel. It changes nothing, and sends nothing.
func KernelNetwork(settings config.KernelNetwork) Check {
	return kernelNetwork(settings).check("kernel-network", true)
}

func kernelNetwork(settings config.KernelNetwork) finding {
	const remedy = "correct that, or remove kernel_network"
	if settings.Interface == "" {
		return fail(remedy, "kernel_network names no interface")
	}
	wire, err := kernelnet.Find(settings.Interface, settings.Port)
	if err == nil {
		err = kernelnet.Probe()
	}
	device, missing := net.InterfaceByName(settings.Interface)
	if err := cmp.Or(err, missing); err != nil {
		return fail(remedy, "%v", err)
	}
	found := fmt.Sprintf("%s, %s:%d, MTU up to %d", wire.Interface, wire.Address, wire.Port, wire.MTU)
	if device.Flags&net.FlagUp == 0 {
		return warn("bring it up", "%s, but the interface is down", found)
	}
	active, err := activeOffloads(device.Index)
	if err != nil {
		return warn("", "%s, offloads unknown: %v", found, err)
	}
	return judgeWire(found, wire, active)
}

// judgeWire adds to a description of the wire what its MTU and its active offloads mean.
func judgeWire(found string, wire kernelnet.Underlay, active []string) finding {
	const widen = "give the interfaces of all nodes, and the switches between them, an MTU of 9000"
	off := slices.DeleteFunc(slices.Clone(tunnelOffloads), func(name string) bool { return slices.Contains(active, name) })
	if len(off) == 0 {
		found += ", with offloads"
	} else {
		found += ", without " + strings.Join(off, " and ")
	}
	switch {
	case len(off) > 0 && wire.MTU < jumboMTU:
		return warn(fmt.Sprintf("try ethtool -K %s %s on, or %s", wire.Interface, strings.Join(off, " on "), widen),
			"%s, so TCP between guests is slow", found)
	case wire.MTU < ethernetMTU:
		return warn(widen, "%s; networks with an MTU of %d cannot use it", found, ethernetMTU)
	}
	return ok("%s", found)
}

// activeOffloads returns the names of a device's features that are on (Linux's networking/ethtool-netlink.rst).
func activeOffloads(index int) (names []string, _ error) {
	family, err := netlink.GenlFamilyGet(unix.ETHTOOL_GENL_NAME)
	if err != nil {
		return nil, err
	}
	req := nl.NewNetlinkRequest(int(family.ID), 0)
	req.AddRawData([]byte{unix.ETHTOOL_MSG_FEATURES_GET, unix.ETHTOOL_GENL_VERSION, 0, 0})
	header := nl.NewRtAttr(unix.ETHTOOL_A_FEATURES_HEADER|unix.NLA_F_NESTED, nil)
	header.AddRtAttr(unix.ETHTOOL_A_HEADER_DEV_INDEX, nl.Uint32Attr(uint32(index)))
	req.AddRawData(header.Serialize())
	replies, err := req.Execute(unix.NETLINK_GENERIC, 0)
	if err != nil {
		return nil, err
	}
	if len(replies) != 1 || len(replies[0]) < nl.SizeofGenlmsg {
		return nil, errors.New("the kernel's answer is empty")
	}
	values := [][]byte{replies[0][nl.SizeofGenlmsg:]}
	for _, kind := range []uint16{
		unix.ETHTOOL_A_FEATURES_ACTIVE, unix.ETHTOOL_A_BITSET_BITS, unix.ETHTOOL_A_BITSET_BITS_BIT,
		unix.ETHTOOL_A_BITSET_BIT_NAME,
	} {
		if values, err = nested(values, kind); err != nil {
			return nil, err
		}
	}
	for _, name := range values {
		names = append(names, unix.ByteSliceToString(name))
	}
	return names, nil
}

// nested returns the values of one kind in some lists of netlink attributes.
func nested(lists [][]byte, kind uint16) (values [][]byte, _ error) {
	for _, list := range lists {
		attributes, err := nl.ParseRouteAttr(list)
		if err != nil {
			return nil, err
		}
		for _, a := range attributes {
			if a.Attr.Type&nl.NLA_TYPE_MASK == kind {
				values = append(values, a.Value)
			}
		}
	}
	return values, nil
}
