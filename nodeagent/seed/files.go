package seed

import (
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"fermata/internal/userdata"
	"fermata/protocol/api"
	"fermata/protocol/login"
)

// filesOf returns the files of a seed by their names. cloud-init reads them as YAML, which includes JSON.
func filesOf(cluster string, guest *api.GuestSpec, keys login.Keys, gateways []netip.Addr) (map[string][]byte, error) {
	meta, metaErr := json.Marshal(map[string]string{
		"instance-id": instanceID(cluster, guest.GetName(), keys), "local-hostname": guest.GetName(),
	})
	network, networkErr := json.Marshal(networkOf(guest))
	user, userErr := userData(guest.GetCloudInit(), keys, gateways)
	return map[string][]byte{
		"meta-data": meta, "network-config": network, "user-data": user, login.SeedFile: keys.Marshal(),
	}, errors.Join(metaErr, networkErr, userErr)
}

// instanceID changes with the keys. cloud-init installs them only for a new ID, and a disk that was saved as an image
// remembers the last one.
func instanceID(cluster, guest string, keys login.Keys) string {
	digest := sha256.Sum256([]byte(keys.HostPublic()))
	return fmt.Sprintf("%s.%s.%x", cluster, guest, digest[:8])
}

// network is version 1 of cloud-init's network configuration, which all of its renderers support.
type network struct {
	Version int    `json:"version"`
	Cards   []card `json:"config"`
}

type card struct {
	Type    string   `json:"type"`
	Name    string   `json:"name"`
	MAC     string   `json:"mac_address"`
	Subnets []subnet `json:"subnets"`
}

type subnet struct {
	Type string `json:"type"`
}

// networkOf asks for DHCP only where somebody answers. The boot would otherwise wait for minutes.
func networkOf(guest *api.GuestSpec) network {
	n := network{Version: 1, Cards: []card{}}
	for i, nic := range guest.GetNics() {
		how := subnet{Type: "manual"}
		if slices.Contains(guest.GetCloudInit().GetDhcpCards(), nic.GetName()) {
			how.Type = "dhcp4"
		}
		name := fmt.Sprintf("eth%d", i)
		n.Cards = append(n.Cards, card{Type: "physical", Name: name, MAC: nic.GetMac(), Subnets: []subnet{how}})
	}
	return n
}

// userData returns a MIME archive with the handler, the parts of the operator's user data, and then our configuration.
func userData(c *api.CloudInit, keys login.Keys, gateways []netip.Addr) ([]byte, error) {
	own, err := userdata.Parts(c.GetUserData())
	if err != nil {
		return nil, fmt.Errorf("user data: %w", err)
	}
	cfg := configOf(c, keys)
	first, handlerErr := handlerParts(settings{
		Keys: authorized(c, keys), Users: cfg.Users, HostKey: keys.HostPublic(), Gateways: gateways,
	})
	last, configErr := json.Marshal(cfg)
	if err := errors.Join(handlerErr, configErr); err != nil {
		return nil, err
	}
	return archiveOf(slices.Concat(first, own, []userdata.Part{{Body: "#cloud-config\n" + string(last)}}))
}
