FROM scratch AS wanted
COPY busybox look /bin/
RUN ["/bin/busybox", "--install", "-s", "/bin"]
RUN mkdir -m 1777 /tmp && mkdir -p /seeded /hidden /conf /home/ann && echo seed | tee /seeded/a /hidden/a /conf/old && \
    chown -R 1000:50 /seeded /hidden && chmod 750 /seeded && \
    printf 'root:x:0:0::/root:\nann:x:1000:1000::/home/ann:\n' >/etc/passwd && \
    printf 'root:x:0:\nstaff:x:50:ann\naudio:x:29:\n' >/etc/group
ARG EDITION
ENV T_EDITION=$EDITION T_KEPT=image T_REPLACED=image T_UNSET=image
VOLUME /own
HEALTHCHECK --interval=2s --retries=200 CMD test -e /dev/shm/ready
ENTRYPOINT ["sh", "/bin/look", "entry"]
CMD ["sh", "/bin/look", "cmd"]

FROM wanted
ENV T_EDITION=unwanted
