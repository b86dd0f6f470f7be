package login_test

import (
	"bytes"
	"fmt"
	"testing"

	"fermata/protocol/login"
)

// Stored guests have these keys in their memory and on their disks.
func TestKeys_NeverChange(t *testing.T) {
	k, err := login.Parse([]byte("fermata-login 1\nada\n" + string(bytes.Repeat([]byte("07"), 32)) + "\n"))
	if err != nil || k.User != "ada" {
		t.Fatalf("got %v, %v", k, err)
	}
	const (
		client = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAICAl6SDfyR2PyIgMEJej0WWDt4qbIpKwq/YZQQtuewxI"
		host   = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIOv0Iz6I1SlHgbIgAG3Fp2SBcblX8v3jkMwtk3Mta/hV"
	)
	if k.ClientPublic() != client || k.HostPublic() != host {
		t.Errorf("got\n%s\n%s", k.ClientPublic(), k.HostPublic())
	}
}

func TestKeys_DifferBetweenClusters(t *testing.T) {
	a, b := login.Keys{Secret: login.NewSecret()}, login.Keys{Secret: login.NewSecret()}
	if a.ClientPublic() == b.ClientPublic() || a.HostPublic() == b.HostPublic() {
		t.Error("two clusters share a key")
	}
}

func TestKeys_PrintWithoutTheSecret(t *testing.T) {
	k := login.Keys{User: "ada", Secret: login.NewSecret()}
	for _, verb := range []string{"%v", "%+v", "%#v", "%s", "%x"} {
		if got := fmt.Sprintf(verb, k); got != "keys of ada" {
			t.Errorf("%s prints %s", verb, got)
		}
	}
}

func FuzzParse(f *testing.F) {
	whole := login.Keys{User: "root", Secret: login.NewSecret()}.Marshal()
	f.Add(whole)
	f.Add(whole[:len(whole)-3])
	f.Fuzz(func(t *testing.T, data []byte) {
		k, err := login.Parse(data)
		if err != nil {
			return
		}
		again, err := login.Parse(k.Marshal())
		if err != nil || len(k.Secret) != login.SecretBytes || !bytes.Equal(again.Secret, k.Secret) {
			t.Errorf("%q does not survive Marshal: %v", data, err)
		}
	})
}
