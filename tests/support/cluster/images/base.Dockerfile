# A small Debian, as debootstrap made it.
FROM scratch
ADD rootfs.tar /
RUN rm -rf /var/cache/apt/archives/*.deb /var/lib/apt/lists/*
