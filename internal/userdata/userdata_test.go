package userdata_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"fermata/internal/userdata"
)

const (
	head   = "Content-Type: multipart/mixed; boundary=\"b\"\nMIME-Version: 1.0\n\n"
	script = "--b\nContent-Type: text/x-shellscript\n\n#!/bin/sh\necho grüß\n"
	nested = "--b\nContent-Type: multipart/mixed; boundary=c\n\n" +
		"--c\nContent-Type: text/cloud-config\nContent-Transfer-Encoding: BASE64\n\nYTog\n MQo=\n" +
		"--c\nContent-Transfer-Encoding: quoted-printable\n\n\n#!/bin/=\nsh =C3=BC\n--c--\n"
)

func TestParts(t *testing.T) {
	const echo = "text/x-shellscript #!/bin/sh\necho grüß"
	for text, want := range map[string][]string{
		" \n":                              nil,
		"#!/bin/sh\nMIME-Version: 1.0\n\n": {" #!/bin/sh\nMIME-Version: 1.0\n\n"},
		"\ufeff\n \t\n#!/bin/sh\n":         {" #!/bin/sh\n"},
		"\n#Cloud-Config\n":                {" #Cloud-Config\n"},
		head + script + "--b--\n":          {echo},
		"\nFrom nobody\n" + head + script:  {echo + "\n"},
		head + script + "--b\n":            {echo},
		head + nested + script + "--b--":   {"text/cloud-config a: 1\n", " #!/bin/sh ü", echo},

		strings.ReplaceAll(head+"--b\n\n#!a\n", "\n", "\r\n"):        {" #!a\r\n"},
		"MIME-Version: 1.0\nContent-Type: text/cloud-config\n\na: 1": {"text/cloud-config a: 1"},
	} {
		parts, err := userdata.Parts(text)
		var got []string
		for _, p := range parts {
			got = append(got, p.Header.Get("Content-Type")+p.Header.Get("Content-Transfer-Encoding")+" "+p.Body)
		}
		if err != nil || !slices.Equal(got, want) || userdata.Check(text) != nil {
			t.Errorf("%q: got %q, %v, %v; want %q", text, got, err, userdata.Check(text), want)
		}
	}
}

func TestCheck_NamesTheMistake(t *testing.T) {
	var deep string
	for i := range 9 {
		deep += fmt.Sprintf("Content-Type: multipart/mixed; boundary=%d\n\n--%[1]d\n", i)
	}
	for _, c := range [][2]string{
		{"packages: [git]\n", "cloud-init would ignore it"},
		{"\n\n#cloud-config\na: 1\n b: 2\n", "its line 5 is not YAML"},
		{head + script + "--b\n\nls\n", "part 2: cloud-init would ignore it"},
		{head + "--b\nContent-Type: text/cloud-config\n\na: 1\n b: 2\n", "part 1: its line 2 is not YAML"},
		{head + "--c\n\n#!/bin/sh\n", "no part follows a line --b"},
		{head + "--b\n#!/bin/sh\n", "its MIME archive is damaged"},
		{head + "--b\nContent-Transfer-Encoding: base64\n\n#!/bin/sh\n", "a part is not base64"},
		{"Content-Type: multipart/mixed\n\n" + script, "lacks boundary"},
		{"Content-Type: text/x-shellscript\n#!/bin/sh\nls\n", "needs an empty line"},
		{deep + "\n#!/bin/sh\n", "nested more than 8 times"},
	} {
		if err := userdata.Check(c[0]); !strings.Contains(fmt.Sprint(err), c[1]) {
			t.Errorf("%q: %v; want %q", c[0], err, c[1])
		}
	}
}

// FuzzCheck shows that an agent can take apart whatever a specification accepts.
func FuzzCheck(f *testing.F) {
	f.Add(head + nested + script)
	f.Fuzz(func(t *testing.T, text string) {
		if _, err := userdata.Parts(text); err != nil && userdata.Check(text) == nil {
			t.Errorf("%q is accepted, but: %v", text, err)
		}
	})
}
