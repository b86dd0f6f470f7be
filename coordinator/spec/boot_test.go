package spec_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"fermata/coordinator/spec"
	"fermata/protocol/api"
)

const (
	booting = `name: c
networks: [{name: mpi}, {name: lan, uplink: site}]
defaults: {memory: 64MiB, disks: [{name: d, image: i}], nics: [{network: mpi}, {network: lan}]}
guests: [%s]
`
	publicKey = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA me@here"
)

func TestCloudInit_ReachesTheAgent(t *testing.T) {
	const data = "#cloud-config\nruncmd:\n  - echo ${HOME} \n\n # ü\n"
	s := decode(t, fmt.Sprintf(booting, fmt.Sprintf(`{name: a, cloud_init: {user: alice, ssh_keys: [%q], user_data: %q}},
  {name: b, cloud_init: true}, {name: c, cloud_init: false}`, publicKey+"\n", data)))
	got := decode(t, string(roundTrip(t, s))).GuestSpecs()
	for i, want := range []*api.CloudInit{
		{User: "alice", SshKeys: []string{publicKey}, UserData: data, DhcpCards: []string{"eth1"}},
		{User: "root", DhcpCards: []string{"eth1"}},
		nil,
	} {
		if !proto.Equal(got[i].CloudInit, want) {
			t.Errorf("guest %d: %v, want %v", i, got[i].CloudInit, want)
		}
	}
}

func TestCloudInit_Refused(t *testing.T) {
	for value, want := range map[string]string{
		`{user: "Alice Smith"}`:                               "not the name of a user",
		`{ssh_keys: [~/.ssh/id.pub]}`:                         "not a public key",
		`{ssh_keys: ["` + publicKey[:40] + `"]}`:              "not a public key",
		`{ssh_keys: ["BEGIN PRIVATE KEY\nhidden"]}`:           "is a private key",
		`{user_data: "packages: [git]"}`:                      "begin with the line #cloud-config",
		`{user_data: {packages: [git]}}`:                      "want a text",
		`{user_data: "#cloud-config\na: 1\n b: 2\n"}`:         "its line 3 is not YAML",
		`{user_data: "#!` + strings.Repeat("x", 1<<16) + `"}`: "at most 65536",
	} {
		_, err := spec.Decode("c", fmt.Appendf(nil, booting, "{name: a, cloud_init: "+value+"}"))
		if got := fmt.Sprint(err); !strings.Contains(got, want) || strings.Contains(got, "hidden") {
			t.Errorf("%.60s: %v, want %q", value, err, want)
		}
	}
}

func TestUserData_KeepsItsBytesAndNeedsAnAgentThatReadsIt(t *testing.T) {
	before := slices.DeleteFunc(api.Features(), func(f string) bool { return f == api.FeatureUserDataParts })
	for data, plain := range map[string]bool{
		"#!/bin/sh\necho Attention\u00a0: fini\n\u3000x\n": true,
		"\n#cloud-config\na: 1\n":                          false,
		"\n\n  #!/bin/sh\n":                                false,
		"Content-Type: multipart/mixed; boundary=b\nMIME-Version: 1.0\n\n--b\n\n#!/bin/sh\n--b--\n": false,
	} {
		s, _, err := readTyped("/", "name: c\nguests:\n- name: a\n  memory: 64MiB\n  kernel: /k\n  cloud_init:\n"+
			"    user_data: |2\n      "+strings.ReplaceAll(data, "\n", "\n      "))
		if err != nil {
			t.Fatal(err)
		}
		canonical, err := s.Encode()
		if err != nil {
			t.Fatal(err)
		}
		s = decode(t, string(canonical))
		if got := s.GuestSpecs()[0].CloudInit.UserData; got != data {
			t.Errorf("%q has become %q", data, got)
		}
		if needs := s.Guests[0].Needs(); (needs.UnknownTo(before) == nil) != plain || needs.UnknownTo(api.Features()) != nil {
			t.Errorf("%q needs %v", data, needs)
		}
	}
}

func TestUserData_HasNoOwnHostKeyUnlessItIsStored(t *testing.T) {
	with := func(kind string) string {
		const data = "Content-Type: text/cloud-config\n\nssh_keys: {%s_private: hidden}\n"
		return fmt.Sprintf(booting, fmt.Sprintf("{name: a, cloud_init: {user_data: %q}}", fmt.Sprintf(data, kind)))
	}
	_, _, err := readTyped("/", with("ed25519"))
	if got := fmt.Sprint(err); !strings.Contains(got, "the cluster's host key") || strings.Contains(got, "hidden") {
		t.Errorf("error %v", err)
	}
	if _, _, err := readTyped("/", with("rsa")); err != nil {
		t.Error(err)
	}
	decode(t, with("ed25519"))
}

func TestStandardDevices(t *testing.T) {
	s := decode(t, fmt.Sprintf(booting, `{name: disk, firmware: auto}, {name: kernel, kernel: /k},
  {name: bare, display: false, rng: no, vmgenid: false}, {name: uefi, firmware: UEFI, display: true}`))
	s = decode(t, string(roundTrip(t, s)))
	for i, want := range [][]string{nil, nil, nil, {"firmware", "display"}} {
		if got := s.Guests[i].Needs().UnknownTo(nil); !slices.Equal(got, want) {
			t.Errorf("an old agent lacks %v for guest %d, want %v", got, i, want)
		}
	}
	devices := func() (all []string) {
		for _, g := range s.GuestSpecs() {
			all = append(all, fmt.Sprintf("%s %t %t %t", g.Firmware, g.Display, g.Rng, g.Vmgenid))
		}
		return all
	}
	const none = " false false false"
	if got := devices(); !slices.Equal(got, []string{none, none, none, "uefi true false false"}) {
		t.Errorf("as stored: %q", got)
	}
	s.AddStandardDevices()
	if got := devices(); !slices.Equal(got, []string{" true true true", " false true true", none, "uefi true true true"}) {
		t.Errorf("with standard devices: %q", got)
	}
}
