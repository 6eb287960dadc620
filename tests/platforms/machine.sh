# A virtual Debian 12 with eight processors, two NUMA nodes and no network card.
source "${repository:?}/tests/platforms/common.sh"

create_disk() { # script of this folder, file …: the guest runs it beside them at each boot
  cp -a "${tools:?}/debian-guest/." root
  mkdir root/check
  cp "$repository"/tests/platforms/{"$1",common.sh} "${@:2}" root/check
  cat >root/etc/systemd/system/check.service <<END
[Service]
WorkingDirectory=/check
ExecStart=/check/$1
ExecStopPost=systemctl --force poweroff
StandardOutput=tty
TTYPath=/dev/ttyS0
END
  # They would only take time under emulation.
  systemctl -q --root root mask serial-getty@.service getty.target timers.target \
    systemd-udev-trigger.service systemd-logind.service e2scrub_reap.service podman-{restart,auto-update}.service podman.{service,socket}
  mkfs.ext4 -q -d root disk 16G
}

# With a thread for each processor, an emulated guest on a small host mostly spins on its locks.
# KVM is used only with QUORING_KVM=1: under nested virtualization it can open, and then hang.
boot() { # kernel parameter …: replaces its subshell, and prints the console
  exec qemu-system-x86_64 -nodefaults -display none -nic none -no-reboot -serial file:/dev/stdout \
    ${QUORING_KVM:+-accel kvm} -accel tcg,thread=single -cpu Westmere -smp 8,sockets=2 -m 4G \
    -object memory-backend-ram,id=first,size=2G -numa node,cpus=0-3,memdev=first \
    -object memory-backend-ram,id=second,size=2G -numa node,cpus=4-7,memdev=second \
    -drive file=disk,format=raw,if=virtio -kernel root/boot/vmlinuz-* -initrd root/boot/initrd.img-* \
    -append "root=/dev/vda rw console=ttyS0 quiet mitigations=off panic=1 systemd.wants=check.service $*"
}

boot_to_end() {
  boot "$@" | tee console
  grep -q '^guest passed' console
}
