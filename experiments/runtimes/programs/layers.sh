# Makes the layers that images share: one with the probe, and one for each shell, with accounts and a few programs.
umask 022
mkdir -p layers/probe
gcc -static -O1 -s -Wall -Wextra -o layers/probe/probe probe.c

for shell in busybox dash bash; do
	root=layers/$shell
	mkdir -p $root/bin $root/usr/bin $root/etc
	install -d -m 1777 $root/tmp $root/var/tmp
	install /bin/$shell $root/bin
	ln -s $shell $root/bin/sh
	if [ $shell = busybox ]; then
		for name in sort head; do ln -s busybox $root/bin/$name; done
	else
		install /usr/bin/sort $root/usr/bin
		cp -L --parents $(ldd /bin/$shell /usr/bin/sort | grep -o '/[^ ]*\.so[^ ]*' | sort -u) $root
	fi
	cat >$root/etc/passwd <<-END
		root:x:0:0::/root:/bin/sh
		app:x:1000:1000::/app:/bin/sh
		web:x:1001:1001::/home/web:/usr/sbin/nologin
	END
	cat >$root/etc/group <<-END
		root:x:0:
		audio:x:29:app
		video:x:44:
		staff:x:50:web,app
		app:x:1000:
		web:x:1001:
	END
done
chmod -R a+rX .
