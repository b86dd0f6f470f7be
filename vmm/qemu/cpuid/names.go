package cpuid

// bitNames has QEMU's names for the bits of each CPUID register, from bit 0 upwards, and "-" for a bit without a name.
// The bits are those of Intel's SDM (volume 2A, CPUID) and AMD's APM (volume 3, appendix E). The table serves
// checkpoints that record only Gap.Words. A test compares it with QEMU.
var bitNames = map[string]string{
	"00000001:EDX": `fpu vme de pse tsc msr pae mce cx8 apic - sep mtrr pge mca cmov
		pat pse36 pn clflush - ds acpi mmx fxsr sse sse2 ss ht tm ia64 pbe`,
	"00000001:ECX": `pni pclmulqdq dtes64 monitor ds-cpl vmx smx est tm2 ssse3 cid - fma cx16 xtpr pdcm
		- pcid dca sse4.1 sse4.2 x2apic movbe popcnt tsc-deadline aes xsave - avx f16c rdrand hypervisor`,
	"00000006:EAX": `- - arat`,
	"00000007.0:EBX": `fsgsbase tsc-adjust sgx bmi1 hle avx2 - smep bmi2 erms invpcid rtm - - mpx -
		avx512f avx512dq rdseed adx smap avx512ifma pcommit clflushopt
		clwb intel-pt avx512pf avx512er avx512cd sha-ni avx512bw avx512vl`,
	"00000007.0:ECX": `- avx512vbmi umip pku - waitpkg avx512vbmi2 - gfni vaes vpclmulqdq avx512vnni
		avx512bitalg - avx512-vpopcntdq - la57 - - - - - rdpid - bus-lock-detect cldemote - movdiri movdir64b - sgxlc pks`,
	"00000007.0:EDX": `- - avx512-4vnniw avx512-4fmaps fsrm - - - avx512-vp2intersect - md-clear - - - serialize -
		tsx-ldtrk - - arch-lbr - - amx-bf16 avx512-fp16
		amx-tile amx-int8 spec-ctrl stibp flush-l1d arch-capabilities core-capability ssbd`,
	"00000007.1:EAX": `sha512 sm3 sm4 - avx-vnni avx512-bf16 - cmpccxadd - - fzrm fsrs fsrc - - -
		- fred lkgs wrmsrns - amx-fp16 - avx-ifma - - lam`,
	"00000007.1:EDX": `- - - - avx-vnni-int8 avx-ne-convert - - amx-complex - avx-vnni-int16 - - - prefetchiti`,
	"00000007.2:EDX": `intel-psfd ipred-ctrl rrsba-ctrl ddpd-u bhi-ctrl mcdt-no`,
	"0000000d.1:EAX": `xsaveopt xsavec xgetbv1 xsaves xfd`,
	"80000001:EDX": `- - - - - - - - - - - syscall - - - -
		- - - - nx - mmxext - - fxsr-opt pdpe1gb rdtscp - lm 3dnowext 3dnow`,
	"80000001:ECX": `lahf-lm cmp-legacy svm extapic cr8legacy abm sse4a misalignsse 3dnowprefetch osvw ibs xop
		skinit wdt - lwp fma4 tce - nodeid-msr - tbm topoext perfctr-core perfctr-nb`,
	"80000007:EDX": `- - - - - - - - invtsc`,
	"80000008:EBX": `clzero - xsaveerptr - - - - - - wbnoinvd - - ibpb - ibrs amd-stibp
		- stibp-always-on - - - - - - amd-ssbd virt-ssbd amd-no-ssb - amd-psfd`,
	"8000000a:EDX": `npt lbrv svm-lock nrip-save tsc-scale vmcb-clean flushbyasid decodeassists - - pause-filter -
		pfthreshold avic - v-vmsave-vmload vgif - - - - - - - - vnmi - - svme-addr-chk`,
	"80000021:EAX": `no-nested-data-bp - lfence-always-serializing - - - null-sel-clr-base - auto-ibrs`,
}
