//! Traffic control: creates, reads and removes the trees described in [`crate::bandwidth`].

mod encode;

use futures_util::StreamExt;
use hepto_diagnostic::{diagnostic, log};
use ipnet::IpNet;
use nix::errno::Errno;
use rtnetlink::packet_core::{
    DefaultNla, NLM_F_ACK, NLM_F_CREATE, NLM_F_DUMP, NLM_F_EXCL, NLM_F_REQUEST, NetlinkMessage,
    NetlinkPayload,
};
use rtnetlink::packet_route::RouteNetlinkMessage;
use rtnetlink::packet_route::link::InfoKind;
use rtnetlink::packet_route::tc::{TcAttribute, TcHandle, TcMessage};
use rtnetlink::{LinkDummy, LinkMessageBuilder};

use self::encode::{
    attribute, ceiling, kind, mark_program, nested, parameters, selector, set_options, traffic,
    words,
};
use super::{Netlink, to_io};
use crate::bandwidth::filter::{self, Filter};
use crate::bandwidth::{
    self, BACKUP, CLUSTER, CONTROL, Class, DEFAULT, Direction, INGRESS, INTERNET, LOCAL, Shape,
    Traffic,
};
use crate::error::Error;

/// The major number of the tree's handles.
const TREE_MAJOR: u16 = 1;
/// HTB_VER's upper half, which the kernel compares.
const HTB_VERSION: u32 = 3;
/// ETH_P_ALL, in network byte order.
const ANY_PROTOCOL: u32 = 0x0300;
/// TC_ACT_STOLEN: the action has consumed the packet.
const STOLEN: u32 = 4;
/// TCA_EGRESS_REDIR.
const REDIRECT: u32 = 1;

/// The observed traffic control state of a link.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Tree {
    /// The rate in bits per second; `None` if the tree is missing or incomplete.
    pub rate: Option<u64>,
    /// The tree enforces an automatic limit.
    pub is_automatic: bool,
    /// The root qdisc exists, even if the tree is incomplete.
    pub has_root: bool,
    /// Incoming traffic is redirected.
    pub redirected: bool,
    /// The root qdisc's counters.
    pub traffic: Traffic,
}

impl Netlink {
    /// Reads the tree of a link.
    pub(crate) async fn tree(&self, link: u32) -> Result<Tree, Error> {
        let mut tree = Tree::default();
        for qdisc in self.qdiscs(link).await? {
            match kind(&qdisc) {
                Some("htb") if qdisc.header.handle.major == TREE_MAJOR => {
                    tree.has_root = true;
                    tree.traffic = traffic(&qdisc);
                }
                Some("ingress") => tree.redirected = true,
                _ => {}
            }
        }
        if !tree.has_root {
            return Ok(tree);
        }
        let classes = self.dump(RouteNetlinkMessage::GetTrafficClass(message_for(link)));
        let classes = classes.await?;
        let class = |minor| {
            classes
                .iter()
                .find(|class| class.header.handle == handle(minor))
        };
        // The backup class is created last, and earlier releases did not have it.
        tree.rate = class(BACKUP)
            .and_then(ceiling)
            .map(|bytes| u64::from(bytes) * 8);
        tree.is_automatic = class(LOCAL).is_some();
        Ok(tree)
    }

    /// Returns the bytes that have passed a link's automatic limit, or `None` if it has none.
    pub(crate) async fn limited_bytes(&self, link: u32) -> Result<Option<u64>, Error> {
        let classes = self
            .dump(RouteNetlinkMessage::GetTrafficClass(message_for(link)))
            .await?;
        let class = |minor| {
            classes
                .iter()
                .find(|class| class.header.handle == handle(minor))
        };
        Ok(class(LOCAL)
            .and(class(INTERNET))
            .map(|class| traffic(class).bytes))
    }

    /// Creates the tree on a link, replacing any existing one. `local` are the networks that are
    /// exempt from an automatic limit.
    pub(crate) async fn create_tree(
        &self,
        link: u32,
        shape: Shape,
        port: u16,
        local: &[IpNet],
        direction: Direction,
    ) -> Result<(), Error> {
        self.remove_tree(link).await?;
        let mut root = message_for(link);
        root.header.parent = TcHandle::ROOT;
        root.header.handle = handle(0);
        // Version, quantum divisor, default class, debug flags, count of direct packets.
        let global = words(&[HTB_VERSION, 10, DEFAULT.into(), 0, 0]);
        set_options(&mut root, "htb", vec![attribute(2, global)]);
        self.create(RouteNetlinkMessage::NewQueueDiscipline(root))
            .await?;
        let (last, others): (Vec<Class>, _) = shape
            .classes()
            .into_iter()
            .partition(|class| class.minor == BACKUP);
        self.create_classes(link, shape, &others).await?;
        self.create_filters(link, &filter::control_filters(port, direction), CONTROL)
            .await?;
        self.create_filters(link, &filter::local_filters(local, direction), LOCAL)
            .await?;
        match direction {
            Direction::Up => self.create_mark_filter(link).await,
            Direction::Down => {
                self.create_filters(link, &filter::short_datagram_filters(port), CLUSTER)
                    .await?
            }
        }
        self.create_classes(link, shape, &last).await
    }

    /// Changes the rates of an existing tree, without dropping its queued packets.
    pub(crate) async fn update_tree(&self, link: u32, shape: Shape) -> Result<(), Error> {
        let qdiscs = self.qdiscs(link).await?;
        for class in shape.classes() {
            let changed = self
                .request(class_message(link, shape, class), NLM_F_ACK)
                .await;
            changed.map_err(bandwidth_error)?;
            if class.minor == LOCAL {
                continue;
            }
            let Some(limit) = shape.queue_limit(&class) else {
                continue;
            };
            // A request for another kind would replace the qdisc instead of changing it.
            let leaf = qdiscs
                .iter()
                .find(|qdisc| qdisc.header.parent == handle(class.minor));
            let message = match leaf.and_then(kind) {
                Some("fq_codel") => fq_codel_message(link, &class, limit),
                Some("bfifo") => bfifo_message(link, class.minor, limit),
                _ => continue,
            };
            let changed = self.request(message, NLM_F_ACK).await;
            changed.map_err(bandwidth_error)?;
        }
        Ok(())
    }

    async fn qdiscs(&self, link: u32) -> Result<Vec<TcMessage>, Error> {
        let request = RouteNetlinkMessage::GetQueueDiscipline(message_for(link));
        let mut qdiscs = self.dump(request).await?;
        // Older kernels return the qdiscs of all links.
        qdiscs.retain(|qdisc| qdisc.header.index == link.cast_signed());
        Ok(qdiscs)
    }

    async fn create_classes(
        &self,
        link: u32,
        shape: Shape,
        classes: &[Class],
    ) -> Result<(), Error> {
        for class in classes {
            self.create(class_message(link, shape, *class)).await?;
            if let Some(limit) = shape.queue_limit(class) {
                self.create_queue(link, class, limit).await?;
            }
        }
        Ok(())
    }

    async fn create_filters(&self, link: u32, specs: &[Filter], class: u16) -> Result<(), Error> {
        for spec in specs {
            let mut filter = message_for(link);
            filter.header.parent = handle(0);
            filter.header.info = u32::from(spec.priority) << 16 | u32::from(spec.protocol.to_be());
            let class = words(&[class_id(class)]);
            set_options(
                &mut filter,
                "u32",
                vec![attribute(1, class), attribute(5, selector(spec))],
            );
            self.create(RouteNetlinkMessage::NewTrafficFilter(filter))
                .await?;
        }
        Ok(())
    }

    /// Classifies by packet mark. If the kernel cannot, the limit still applies, so this only logs.
    ///
    /// u32 can match marks too, but a kernel without `CONFIG_CLS_U32_MARK` ignores that condition
    /// instead of rejecting it.
    async fn create_mark_filter(&self, link: u32) {
        let mut message = message_for(link);
        message.header.parent = handle(0);
        message.header.info = u32::from(filter::LAST_PRIORITY) << 16 | ANY_PROTOCOL;
        let classes = [
            (bandwidth::CLUSTER_MARK, CLUSTER),
            (bandwidth::BACKUP_MARK, BACKUP),
        ];
        let options = mark_program(&classes.map(|(mark, class)| (mark, class_id(class))));
        set_options(&mut message, "bpf", options);
        let request = RouteNetlinkMessage::NewTrafficFilter(message);
        if let Err(error) = self
            .request(request, NLM_F_ACK | NLM_F_CREATE | NLM_F_EXCL)
            .await
        {
            // The tree is recreated whenever an automatic limit is added.
            static LOGGED: std::sync::Once = std::sync::Once::new();
            LOGGED.call_once(|| {
                log!(WARN, diagnostic!(W_NET_SHAPING_PRIORITY, error));
            });
        }
    }

    /// Creates a leaf's qdisc of `limit` bytes. The default class uses fq_codel if the kernel has
    /// it; all others use bfifo.
    async fn create_queue(&self, link: u32, class: &Class, limit: u32) -> Result<(), Error> {
        if class.minor == DEFAULT {
            match self.create(fq_codel_message(link, class, limit)).await {
                Err(error) if error.errno() == Some(Errno::ENOENT as i32) => {}
                result => return result,
            }
        }
        self.create(bfifo_message(link, class.minor, limit)).await
    }

    /// Removes the tree of a link; succeeds if there is none.
    pub(crate) async fn remove_tree(&self, link: u32) -> Result<(), Error> {
        let mut root = message_for(link);
        root.header.parent = TcHandle::ROOT;
        self.remove_qdisc(root).await
    }

    /// Redirects the link's incoming traffic through the device `to`.
    pub(crate) async fn redirect_ingress(&self, link: u32, to: u32) -> Result<(), Error> {
        self.remove_redirect(link).await?;
        let mut ingress = message_for(link);
        ingress.header.parent = TcHandle::INGRESS;
        ingress.header.handle = ingress_handle();
        ingress.attributes = vec![TcAttribute::Kind("ingress".to_owned())];
        self.create(RouteNetlinkMessage::NewQueueDiscipline(ingress))
            .await?;
        let mut filter = message_for(link);
        filter.header.parent = ingress_handle();
        filter.header.info = 1 << 16 | ANY_PROTOCOL;
        let match_all = Filter {
            protocol: 0,
            priority: 1,
            keys: vec![filter::Key {
                mask: 0,
                value: 0,
                offset: 0,
            }],
        };
        // tc_mirred: index, capabilities, verdict, two kernel counters, action, device.
        let mirror = words(&[0, 0, STOLEN, 0, 0, REDIRECT, to]);
        let action = [
            attribute(1, b"mirred\0".to_vec()),
            attribute(2, nested(&[attribute(2, mirror)])),
        ];
        let actions = nested(&[attribute(1, nested(&action))]);
        set_options(
            &mut filter,
            "u32",
            vec![attribute(7, actions), attribute(5, selector(&match_all))],
        );
        self.create(RouteNetlinkMessage::NewTrafficFilter(filter))
            .await
    }

    /// Stops redirecting the link's incoming traffic.
    pub(crate) async fn remove_redirect(&self, link: u32) -> Result<(), Error> {
        let mut ingress = message_for(link);
        ingress.header.parent = TcHandle::INGRESS;
        ingress.header.handle = ingress_handle();
        self.remove_qdisc(ingress).await
    }

    /// Creates the ifb device for incoming traffic.
    pub(crate) async fn add_ifb(&self) -> Result<(), Error> {
        let message = LinkMessageBuilder::<LinkDummy>::new_with_info_kind(InfoKind::Ifb)
            .name(INGRESS.to_owned())
            .build();
        let added = self.handle.link().add(message).execute().await;
        added.map_err(|error| bandwidth_error(to_io(error)))
    }

    async fn remove_qdisc(&self, message: TcMessage) -> Result<(), Error> {
        let request = RouteNetlinkMessage::DelQueueDiscipline(message);
        match self.request(request, NLM_F_ACK).await {
            // There is no qdisc, only the default one, or the interface is gone.
            Err(error)
                if [Errno::ENOENT, Errno::EINVAL, Errno::ENODEV]
                    .iter()
                    .any(|gone| error.raw_os_error() == Some(*gone as i32)) =>
            {
                Ok(())
            }
            result => result.map(drop).map_err(bandwidth_error),
        }
    }

    async fn create(&self, message: RouteNetlinkMessage) -> Result<(), Error> {
        let flags = NLM_F_ACK | NLM_F_CREATE | NLM_F_EXCL;
        self.request(message, flags)
            .await
            .map(drop)
            .map_err(bandwidth_error)
    }

    async fn dump(&self, message: RouteNetlinkMessage) -> Result<Vec<TcMessage>, Error> {
        self.request(message, NLM_F_DUMP)
            .await
            .map_err(|error| Error::netlink("reading the queues of the uplink", error))
    }

    async fn request(
        &self,
        message: RouteNetlinkMessage,
        flags: u16,
    ) -> Result<Vec<TcMessage>, std::io::Error> {
        let mut message = NetlinkMessage::from(message);
        message.header.flags = NLM_F_REQUEST | flags;
        let mut responses = self.handle.clone().request(message).map_err(to_io)?;
        let mut found = Vec::new();
        while let Some(response) = responses.next().await {
            match response.payload {
                NetlinkPayload::Error(error) if error.code.is_some() => return Err(error.to_io()),
                NetlinkPayload::InnerMessage(
                    RouteNetlinkMessage::NewQueueDiscipline(message)
                    | RouteNetlinkMessage::NewTrafficClass(message),
                ) => found.push(message),
                _ => {}
            }
        }
        Ok(found)
    }
}

fn bandwidth_error(error: std::io::Error) -> Error {
    match Error::netlink("limiting the uplink", error) {
        Error::Netlink { source, .. } => Error::Bandwidth { source },
        other => other,
    }
}

fn message_for(link: u32) -> TcMessage {
    TcMessage::with_index(link.cast_signed())
}

fn handle(minor: u16) -> TcHandle {
    TcHandle {
        major: TREE_MAJOR,
        minor,
    }
}

fn ingress_handle() -> TcHandle {
    TcHandle {
        major: u16::MAX,
        minor: 0,
    }
}

fn class_id(minor: u16) -> u32 {
    u32::from(TREE_MAJOR) << 16 | u32::from(minor)
}

fn class_message(link: u32, shape: Shape, class: Class) -> RouteNetlinkMessage {
    let mut message = message_for(link);
    message.header.parent = handle(class.parent);
    message.header.handle = handle(class.minor);
    let parameters = parameters(class, shape.burst(&class));
    set_options(&mut message, "htb", vec![attribute(1, parameters)]);
    RouteNetlinkMessage::NewTrafficClass(message)
}

fn fq_codel_message(link: u32, class: &Class, limit: u32) -> RouteNetlinkMessage {
    let options = vec![
        attribute(1, words(&[bandwidth::target_delay(class.ceiling)])),
        // The memory limit includes per-packet overhead, which roughly doubles the size.
        attribute(9, words(&[2 * limit])),
    ];
    let mut message = message_for(link);
    message.header.parent = handle(class.minor);
    set_options(&mut message, "fq_codel", options);
    RouteNetlinkMessage::NewQueueDiscipline(message)
}

fn bfifo_message(link: u32, class: u16, limit: u32) -> RouteNetlinkMessage {
    let mut message = message_for(link);
    message.header.parent = handle(class);
    // bfifo takes a bare tc_fifo_qopt instead of attributes.
    message.attributes = vec![
        TcAttribute::Kind("bfifo".to_owned()),
        TcAttribute::Other(DefaultNla::new(2, words(&[limit]))),
    ];
    RouteNetlinkMessage::NewQueueDiscipline(message)
}
